# A three-node cluster and a test receiver on one machine. Works with docker compose and docker-compose 1.29.
#   fanfare cluster certs --dir deploy/certificates node-1 node-2 node-3
#   chmod -R a+rX deploy/certificates/node-*    # the containers run as another user; the parent directory stays private
#   docker compose -f deploy/compose.yaml up --detach
# Print the operator's API key, which the first node creates:
#   docker compose -f deploy/compose.yaml exec node-1 fanfare account first-key
x-node: &node
  image: fanfare
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  user: "65532:65532"
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "fanfare", "health"]
    interval: 10s
    timeout: 5s
    start_period: 60s
  stop_grace_period: 60s
  restart: unless-stopped

x-settings: &settings
  FANFARE_CLUSTER__INITIAL_PEERS: '["node-1:7071", "node-2:7071", "node-3:7071"]'
  FANFARE_CLUSTER__TLS__MODE: strict
  FANFARE_CLUSTER__TLS__CERTIFICATE: /etc/fanfare/peers/tls.crt
  FANFARE_CLUSTER__TLS__PRIVATE_KEY: /etc/fanfare/peers/tls.key
  FANFARE_CLUSTER__TLS__AUTHORITIES: /etc/fanfare/peers/ca.crt
  FANFARE_LISTEN__PEERS: "0.0.0.0:7071"
  FANFARE_LISTEN__GRPC: "0.0.0.0:7070"
  # Ports are published only on the host's loopback interface. Before you expose them, mount a certificate and key
  # and replace this setting with FANFARE_LISTEN__TLS__CERTIFICATE and FANFARE_LISTEN__TLS__PRIVATE_KEY.
  # The health check then needs FANFARE_ADDR, with https:// and a name from the certificate, and FANFARE_CA.
  FANFARE_LISTEN__ALLOW_PLAINTEXT: "true"
  # These two settings allow delivery to the receiver below. Remove them if your endpoints are on the internet.
  FANFARE_DELIVERY__ALLOW_CIDRS: '["172.16.0.0/12", "192.168.0.0/16"]'
  FANFARE_DELIVERY__ALLOW_HTTP: "true"

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      FANFARE_CLUSTER__ADDRESS: node-1:7071
    ports: ["127.0.0.1:7070:7070"]
    volumes:
      - node-1:/var/lib/fanfare
      - {type: bind, source: ./certificates/node-1, target: /etc/fanfare/peers, read_only: true}

  node-2:
    <<: *node
    environment:
      <<: *settings
      FANFARE_CLUSTER__ADDRESS: node-2:7071
    ports: ["127.0.0.1:7170:7070"]
    volumes:
      - node-2:/var/lib/fanfare
      - {type: bind, source: ./certificates/node-2, target: /etc/fanfare/peers, read_only: true}

  node-3:
    <<: *node
    environment:
      <<: *settings
      FANFARE_CLUSTER__ADDRESS: node-3:7071
    ports: ["127.0.0.1:7270:7070"]
    volumes:
      - node-3:/var/lib/fanfare
      - {type: bind, source: ./certificates/node-3, target: /etc/fanfare/peers, read_only: true}

  # Prints the requests that sinks send to http://receiver:7079/webhook. To simulate an outage and watch events queue:
  #   curl -X POST 'http://127.0.0.1:7079/control/fail?status=503'
  receiver:
    <<: *node
    command: ["receiver", "--listen", "0.0.0.0:7079"]
    healthcheck: {disable: true}
    ports: ["127.0.0.1:7079:7079"]

volumes:
  node-1:
  node-2:
  node-3:
