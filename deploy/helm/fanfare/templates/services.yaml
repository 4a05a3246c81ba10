{{- $name := include "fanfare.name" . }}
# Routes client traffic to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "fanfare.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "fanfare.selector" . | nindent 4 }}
  ports:
    - name: grpc
      port: {{ .Values.service.port }}
      targetPort: grpc
      appProtocol: {{ if .Values.clients.tls.existingSecret }}https{{ else }}kubernetes.io/h2c{{ end }}
---
# Headless Service for peer traffic and monitoring. Nodes must be able to resolve each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "fanfare.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "fanfare.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7071, targetPort: peers}
    - {name: admin, port: 7072, targetPort: admin}
