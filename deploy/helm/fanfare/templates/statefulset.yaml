{{- $name := include "fanfare.name" . }}
{{- $isCluster := gt (int .Values.replicaCount) 1 }}
{{- $peerSecret := and $isCluster (ne .Values.peers.tls.mode "off") .Values.peers.tls.existingSecret }}
{{- $clientSecret := .Values.clients.tls.existingSecret }}
{{- $keysSecret := .Values.persistence.encryptionKeysSecret }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "fanfare.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-peers
  # The nodes bootstrap the cluster together, so none becomes ready until all three are running.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "fanfare.selector" . | nindent 6 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
  template:
    metadata:
      labels:
        {{- include "fanfare.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if not $isCluster }}
      initContainers:
        - name: init
          image: {{ include "fanfare.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [init, --unattended]
          env: {{- include "fanfare.environment" . | nindent 12 }}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext: {{- include "fanfare.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/fanfare}
            {{- if $keysSecret }}
            - {name: encryption, mountPath: /etc/fanfare/encryption, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: fanfare
          image: {{ include "fanfare.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env: {{- include "fanfare.environment" . | nindent 12 }}
          ports:
            - {name: grpc, containerPort: 7070}
            - {name: peers, containerPort: 7071}
            - {name: admin, containerPort: 7072}
          # Keep accepting connections until every machine has removed this pod from the Service endpoints.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # Allow 15 minutes for a startup that has a lot of log to replay.
          startupProbe:
            httpGet: {path: /startupz, port: admin}
            periodSeconds: 5
            failureThreshold: 180
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext: {{- include "fanfare.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/fanfare}
            {{- if $peerSecret }}
            - {name: peers, mountPath: /etc/fanfare/peers, readOnly: true}
            {{- end }}
            {{- if $clientSecret }}
            - {name: clients, mountPath: /etc/fanfare/clients, readOnly: true}
            {{- end }}
            {{- if $keysSecret }}
            - {name: encryption, mountPath: /etc/fanfare/encryption, readOnly: true}
            {{- end }}
      {{- if or $peerSecret $clientSecret $keysSecret }}
      volumes:
        {{- if $peerSecret }}
        - name: peers
          secret: {secretName: {{ $peerSecret }}, defaultMode: 0440}
        {{- end }}
        {{- if $clientSecret }}
        - name: clients
          secret: {secretName: {{ $clientSecret }}, defaultMode: 0440}
        {{- end }}
        {{- if $keysSecret }}
        - name: encryption
          secret: {secretName: {{ $keysSecret }}, defaultMode: 0440}
        {{- end }}
      {{- end }}
      {{- if ne .Values.podAntiAffinity "none" }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "fanfare.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "fanfare.selector" . | nindent 20 }}
          {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "fanfare.selector" . | nindent 14 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
