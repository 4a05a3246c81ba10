{{- define "fanfare.name" -}}
{{- $name := .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- contains "fanfare" $name | ternary $name (printf "%s-fanfare" $name) -}}
{{- end }}

{{- define "fanfare.selector" -}}
app.kubernetes.io/name: fanfare
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "fanfare.labels" -}}
{{ include "fanfare.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "fanfare.image" -}}
{{- with .Values.image -}}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ end -}}
{{- end -}}
{{- end }}

{{- /* Converts settings to environment variables: {storage: {retention: 8h}} becomes FANFARE_STORAGE__RETENTION.
Values are encoded as JSON, which is also valid TOML for these types. */ -}}
{{- define "fanfare.settings" -}}
{{- range $key, $value := .tree }}
{{- $name := printf "%s%s" $.prefix (upper $key) }}
{{- if kindIs "map" $value }}
{{- include "fanfare.settings" (dict "prefix" (printf "%s__" $name) "tree" $value) }}
{{- else }}
- name: {{ $name }}
  value: {{ toJson $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "fanfare.environment" -}}
- name: FANFARE_LISTEN__GRPC
  value: 0.0.0.0:7070
- name: FANFARE_LISTEN__ADMIN
  value: 0.0.0.0:7072
{{- if .Values.clients.tls.existingSecret }}
- name: FANFARE_LISTEN__TLS__CERTIFICATE
  value: /etc/fanfare/clients/tls.crt
- name: FANFARE_LISTEN__TLS__PRIVATE_KEY
  value: /etc/fanfare/clients/tls.key
{{- else if .Values.clients.allowPlaintext }}
- name: FANFARE_LISTEN__ALLOW_PLAINTEXT
  value: "true"
{{- else }}
{{- fail "API keys would cross the network unencrypted: set clients.tls.existingSecret to a TLS Secret, or set clients.allowPlaintext=true" }}
{{- end }}
{{- if .Values.persistence.encryptionKeysSecret }}
- name: FANFARE_NODE__ENCRYPTION_KEYS_FILE
  value: /etc/fanfare/encryption/keys
{{- end }}
{{- if gt (int .Values.replicaCount) 1 }}
{{- $name := include "fanfare.name" . }}
{{- $peers := list }}
{{- range until (int .Values.replicaCount) }}
{{- $peers = append $peers (printf "%s-%d.%s-peers:7071" $name . $name) }}
{{- end }}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: FANFARE_CLUSTER__INITIAL_PEERS
  value: {{ toJson $peers | quote }}
- name: FANFARE_CLUSTER__ADDRESS
  value: $(POD_NAME).{{ $name }}-peers:7071
- name: FANFARE_LISTEN__PEERS
  value: 0.0.0.0:7071
- name: FANFARE_CLUSTER__TLS__MODE
  value: {{ .Values.peers.tls.mode | quote }}
{{- if ne .Values.peers.tls.mode "strict" }}
- name: FANFARE_CLUSTER__ALLOW_PLAINTEXT
  value: "true"
{{- end }}
{{- if ne .Values.peers.tls.mode "off" }}
{{- $secret := required "TLS between nodes requires certificates: set peers.tls.existingSecret to the Secret that holds them, or set peers.tls.mode=off" .Values.peers.tls.existingSecret }}
- name: FANFARE_CLUSTER__TLS__CERTIFICATE
  value: /etc/fanfare/peers/tls.crt
- name: FANFARE_CLUSTER__TLS__PRIVATE_KEY
  value: /etc/fanfare/peers/tls.key
- name: FANFARE_CLUSTER__TLS__AUTHORITIES
  value: /etc/fanfare/peers/ca.crt
{{- end }}
{{- end }}
{{- include "fanfare.settings" (dict "prefix" "FANFARE_" "tree" .Values.config) }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "fanfare.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}
