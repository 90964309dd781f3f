apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
spec:
  # Commits wait for a standby. With fewer than three members, turn synchronous_mode_strict off first.
  replicas: 3
  serviceName: demo-members
  # Members start in parallel and elect a leader.
  podManagementPolicy: Parallel
  # The pod of rollout.yaml replaces outdated pods, because RollingUpdate can stop the only healthy member.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {application: patroni, cluster-name: demo}
  template:
    metadata:
      labels: {application: patroni, cluster-name: demo}
    spec:
      serviceAccountName: demo
      # The variables of a service named patroni-... would be read as settings.
      enableServiceLinks: false
      # Enough for a fast shutdown with its checkpoint and for another member to take over. The agent does both when
      # the pod is terminated. Processes that remain after this time are killed.
      terminationGracePeriodSeconds: 120
      securityContext:
        # The image sets the user.
        runAsNonRoot: true
        # A new volume belongs to this group. Only the first mount may change permissions, because PostgreSQL does not
        # start if other users can read its data.
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # One member per node. With fewer nodes than members, use preferredDuringSchedulingIgnoredDuringExecution.
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {application: patroni, cluster-name: demo}
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {application: patroni, cluster-name: demo}
      containers:
      - name: patroni
        image: patroni
        ports:
        - {name: postgresql, containerPort: 5432}
        - {name: patroni, containerPort: 8008}
        env:
        - {name: PATRONI_SCOPE, value: demo}
        - name: PATRONI_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: PATRONI_KUBERNETES_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: PATRONI_KUBERNETES_POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - {name: PATRONI_KUBERNETES_LABELS, value: '{application: patroni}'}
        - {name: PATRONI_KUBERNETES_USE_ENDPOINTS, value: 'true'}
        - {name: PATRONI_KUBERNETES_PORTS, value: '[{name: postgresql, port: 5432}]'}
        - name: PATRONI_RESTAPI_CONNECT_ADDRESS
          value: $(PATRONI_KUBERNETES_POD_IP):8008
        - name: PATRONI_POSTGRESQL_CONNECT_ADDRESS
          value: $(PATRONI_KUBERNETES_POD_IP):5432
        - {name: PATRONI_SUPERUSER_USERNAME, value: postgres}
        - name: PATRONI_SUPERUSER_PASSWORD
          valueFrom: {secretKeyRef: {name: demo, key: superuser-password}}
        - {name: PATRONI_REPLICATION_USERNAME, value: replicator}
        - name: PATRONI_REPLICATION_PASSWORD
          valueFrom: {secretKeyRef: {name: demo, key: replication-password}}
        - {name: PATRONI_REWIND_USERNAME, value: rewinder}
        - name: PATRONI_REWIND_PASSWORD
          valueFrom: {secretKeyRef: {name: demo, key: rewind-password}}
        - {name: PATRONI_RESTAPI_USERNAME, value: patroni}
        - name: PATRONI_RESTAPI_PASSWORD
          valueFrom: {secretKeyRef: {name: demo, key: restapi-password}}
        # The agent is live as long as its HA cycles run. Long operations such as a base backup do not block them.
        livenessProbe:
          httpGet: {path: /liveness, port: patroni}
          initialDelaySeconds: 30
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        # A rolling update continues when the member is the leader or is streaming.
        readinessProbe:
          httpGet: {path: /readiness, port: patroni}
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          requests: {cpu: 500m, memory: 512Mi}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: data, mountPath: /var/lib/postgresql/patroni}
        - {name: configuration, mountPath: /etc/patroni, readOnly: true}
        - {name: shared-memory, mountPath: /dev/shm}
      volumes:
      - name: configuration
        configMap: {name: demo-patroni}
      # Parallel queries need more than the default of 64 MB. The contents count against the memory limit.
      - name: shared-memory
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
  volumeClaimTemplates:
  - metadata:
      name: data
      labels: {application: patroni, cluster-name: demo}
    spec:
      accessModes: [ReadWriteOnce]
      # storageClassName: fast
      resources: {requests: {storage: 10Gi}}
---
# All settings except passwords and addresses. `bootstrap` applies only to a new cluster; use patronictl edit-config later.
# The label cluster-name is omitted on purpose, because this object does not hold cluster state.
apiVersion: v1
kind: ConfigMap
metadata:
  name: demo-patroni
  labels: {application: patroni}
data:
  patroni.yml: |
    bootstrap:
      dcs:
        short_leases: true
        ttl: 10
        loop_wait: 2
        retry_timeout: 4
        failsafe_mode: true
        strict_failover: true
        maximum_wal_on_crash_recovery: 256MB
        synchronous_mode: quorum
        synchronous_mode_strict: true
        synchronous_mode_strict_placeholder: true
        maximum_lag_on_failover: 1048576
        durable_subscriptions: true
        postgresql:
          use_pg_rewind: true
          use_slots: true
          # A quarter of the volume. A standby that falls further behind is copied again.
          parameters: {max_slot_wal_keep_size: 2560MB, tcp_keepalives_idle: 5, tcp_keepalives_interval: 2, tcp_keepalives_count: 3}
          remove_data_directory_on_missing_wal: true
      initdb:
      - encoding: UTF8
      - data-checksums
    postgresql:
      pg_hba:
      - local all all trust
      - host all all all scram-sha-256
      - host replication replicator all scram-sha-256
