# A single-node deployment that stores its data in a volume. Works with docker compose and docker-compose 1.29.
# Initialize the node once. This prints the first account's API key:
#   docker compose -f deploy/compose.one-node.yaml run --rm fanfare init
# Start the node, or apply changes to this file:
#   docker compose -f deploy/compose.one-node.yaml up
services:
  fanfare:
    image: fanfare
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    user: "65532:65532"
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    environment:
      FANFARE_LISTEN__GRPC: "0.0.0.0:7070"
      # Ports are published only on the host's loopback interface. Before you expose them, mount a certificate and key
      # and replace this setting with FANFARE_LISTEN__TLS__CERTIFICATE and FANFARE_LISTEN__TLS__PRIVATE_KEY.
      # The health check then needs FANFARE_ADDR, with https:// and a name from the certificate, and FANFARE_CA.
      FANFARE_LISTEN__ALLOW_PLAINTEXT: "true"
    ports:
      - "127.0.0.1:7070:7070"
    volumes:
      - data:/var/lib/fanfare
    healthcheck:
      test: ["CMD", "fanfare", "health"]
      interval: 10s
      timeout: 5s
      start_period: 60s
    stop_grace_period: 60s
    restart: unless-stopped

volumes:
  data:
