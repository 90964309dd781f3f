{{- $selector := include "patroni.selector" . }}
{{- $tls := include "patroni.tls" . }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty $tls) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ .Release.Name }}-members
  # Members start in parallel and elect a leader.
  podManagementPolicy: Parallel
  {{- if ne .Values.rollout "kubernetes" }}
  # The pod of rollout.yaml replaces outdated pods, because RollingUpdate can stop the only healthy member.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  {{- end }}
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ merge (fromYaml $selector) .Values.podLabels | toJson }}
      # A change of the local configuration restarts the pods. The dynamic one is applied without a restart.
      {{- $annotations := dict "checksum/configuration" (include "patroni.local" . | fromYaml | toJson | sha256sum) }}
      {{- if .Values.sidecars }}
      {{- $_ := set $annotations "kubectl.kubernetes.io/default-container" "patroni" }}
      {{- end }}
      annotations: {{ merge $annotations .Values.podAnnotations | toJson }}
    spec:
      serviceAccountName: {{ .Release.Name | quote }}
      {{- include "patroni.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.nodes "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ $selector }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $selector }}
          {{- end }}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
        labelSelector:
          matchLabels: {{ $selector }}
      containers:
      - name: patroni
        {{- include "patroni.container" . | nindent 8 }}
        ports:
        - {name: postgresql, containerPort: 5432}
        - {name: patroni, containerPort: 8008}
        env:
        {{- include "patroni.store" . | nindent 8 }}
        - name: PATRONI_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: PATRONI_KUBERNETES_POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - {name: PATRONI_KUBERNETES_PORTS, value: '[{name: postgresql, port: 5432}]'}
        {{- if .Values.endpointSlice }}
        - {name: PATRONI_KUBERNETES_ENDPOINT_SLICE, value: 'true'}
        {{- end }}
        {{- if .Values.siteFromZone }}
        - {name: PATRONI_KUBERNETES_SITE_LABEL, value: topology.kubernetes.io/zone}
        {{- end }}
        - name: PATRONI_RESTAPI_CONNECT_ADDRESS
          value: $(PATRONI_KUBERNETES_POD_IP):8008
        - name: PATRONI_POSTGRESQL_CONNECT_ADDRESS
          value: $(PATRONI_KUBERNETES_POD_IP):5432
        {{- range $key, $user := dict "superuser" "postgres" "replication" "replicator" "rewind" "rewinder" "restapi" "patroni" }}
        - {name: PATRONI_{{ upper $key }}_USERNAME, value: {{ $user }}}
        - name: PATRONI_{{ upper $key }}_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ include "patroni.secret" $ }}, key: {{ $key }}-password}}
        {{- end }}
        {{- if (.Values.backup).existingSecret }}
        - {name: PATRONI_PGBACKREST_SECRETS_FILE, value: /etc/backup/secrets}
        {{- end }}
        {{- if $tls }}
        - {name: PATRONI_RELOAD_CERTIFICATES, value: 'true'}
        {{- end }}
        {{- with (.Values.application).database }}
        - {name: APPLICATION_DATABASE, value: {{ . | quote }}}
        - {name: APPLICATION_OWNER, value: {{ $.Values.application.owner | default . | quote }}}
        - name: APPLICATION_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ $.Release.Name }}-app, key: password}}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
        # The agent is live as long as its HA cycles run. Long operations such as a base backup do not block them.
        livenessProbe:
          httpGet: {path: /liveness, port: patroni, scheme: {{ $scheme }}}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        # A rolling update continues when the member is the leader or is streaming.
        readinessProbe:
          httpGet: {path: /readiness, port: patroni, scheme: {{ $scheme }}}
          periodSeconds: 5
          timeoutSeconds: 5
        resources: {{ toJson .Values.resources }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/patroni}
        - {name: configuration, mountPath: /etc/patroni, readOnly: true}
        - {name: shared-memory, mountPath: /dev/shm}
        {{- if $tls }}
        - {name: tls, mountPath: /etc/tls, readOnly: true}
        {{- end }}
        {{- if (.Values.backup).existingSecret }}
        - {name: backup-secrets, mountPath: /etc/backup, readOnly: true}
        {{- end }}
        {{- if (.Values.fromBackup).existingSecret }}
        - {name: source-secrets, mountPath: /etc/from-backup, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      {{- range .Values.sidecars }}
      - {{ toJson . }}
      {{- end }}
      volumes:
      - name: configuration
        configMap: {name: {{ .Release.Name }}-patroni}
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: {{ .Values.sharedMemory | quote }}}
      {{- with $tls }}
      # Mode 0440: PostgreSQL refuses a key that all users can read.
      - name: tls
        secret:
          secretName: {{ . | quote }}
          defaultMode: 288
          items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}, {key: ca.crt, path: ca.crt}]
      {{- end }}
      {{- with (.Values.backup).existingSecret }}
      - name: backup-secrets
        secret:
          secretName: {{ . | quote }}
          defaultMode: 288
          items: [{key: secrets, path: secrets}]
      {{- end }}
      {{- with (.Values.fromBackup).existingSecret }}
      # The secret may be deleted after the restore.
      - name: source-secrets
        secret:
          secretName: {{ . | quote }}
          optional: true
          defaultMode: 288
          items: [{key: secrets, path: secrets}]
      {{- end }}
      {{- range .Values.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
      labels: {{ $selector }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.storage.className }}
      storageClassName: {{ . | quote }}
      {{- end }}
      resources: {requests: {storage: {{ .Values.storage.size | quote }}}}
