# The release's name is the name of the cluster. See docs/getting-started/kubernetes.md.

# The image of this repository's Dockerfile, in a registry that the nodes can pull from.
image:
  repository: patroni
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# Two members allow a failover. Three allow one while another member is down.
members: 3

storage:
  # To change it later, see "Growing the volumes" in the manual.
  size: 10Gi
  # Empty: the default class. It cannot change after the installation.
  className: ""
  # Install although the state of an earlier installation exists and its volumes do not, because they are restored later.
  restoredLater: false

resources:
  requests: {cpu: 500m, memory: 512Mi}

# The size of /dev/shm, which parallel queries use. Its contents count against the memory limit.
sharedMemory: 1Gi

synchronous:
  # "quorum", "on" or "off". With "off", a failover can lose the latest commits.
  mode: quorum
  # The number of standbys that must confirm a commit.
  count: 1
  # Block commits while there is no synchronous standby. Unset: true with three members or more.
  strict: null

# The primary keeps running while the API server is down, as long as it reaches all other members.
failsafeMode: true

postgresql:
  # Server parameters, such as `work_mem: 16MB`. In a new cluster, max_slot_wal_keep_size defaults to a quarter of storage.size.
  parameters: {}
  # Lines of pg_hba.conf that precede the chart's own. A change restarts the pods.
  pgHba: []

# Backups with pgBackRest. See examples/pgbackrest.yaml.
backup:
  # An s3://, gs:// or azure:// URL, or the path of a volume that all members mount. Empty: no backups.
  repo: ""
  # The cluster's name in the repository. Empty: the release's name.
  stanza: ""
  # A secret whose key `secrets` has lines such as repo1-cipher-pass=..., repo1-s3-key=... and repo1-s3-key-secret=...
  existingSecret: ""
  encrypt: true
  # A new, empty cluster waits until the repository has answered that the stanza has no backups. false skips the check.
  checkRepository: true
  # Further pgBackRest options, without secrets.
  options: {}
  schedule:
    every: 1d
    fullEvery: 7d
    # The time of day, in UTC, from which `every` counts, such as "02:30".
    at: ""
    # The interval between test restores. Empty: none.
    verifyEvery: ""
  # How far back a restore stays possible.
  retention: 14d

# Where a new cluster gets its data from, instead of initdb. An existing cluster ignores these, so they can stay set.
fromBackup:
  # After the loss of this cluster: restore the latest data from `backup`, and keep archiving there. The former cluster
  # must be gone for good. This excludes the other values, except `timeline` and `force`.
  continue: false
  # For a copy of another cluster: its repository and stanza, and a secret and options as for `backup`.
  repo: ""
  stanza: ""
  existingSecret: ""
  options: {}
  # A time, such as "2027-01-05 14:02 UTC". Empty: the end of the archive.
  to: ""
  # The label of a backup, or the name of a kept one. Empty: the newest that leads to the target.
  backup: ""
  # 0: the highest timeline.
  timeline: 0
  # Restore a `timeline` that a later `continue` has superseded, and continue although the stanza's leader still shows
  # signs of life. Pass it with --set for one installation, and never keep it in a file of values.
  force: false

# A database that a new cluster creates, and its owner. The secret RELEASE-app has the password and the connection strings.
application:
  # Empty: none.
  database: ""
  # Empty: the name of the database.
  owner: ""

# The services for the primary and for the standbys. Clients outside the namespace also need networkPolicy.clients.
services:
  primary: {type: ClusterIP, annotations: {}}
  replicas: {type: ClusterIP, annotations: {}}

# Further keys of the dynamic configuration. The values above take precedence.
# A new cluster in failsafe mode gets short_leases, ttl 10, loop_wait 2 and retry_timeout 4, unless one of them is set here.
dynamicConfiguration:
  maximum_lag_on_failover: 1048576
  postgresql:
    use_pg_rewind: true
    use_slots: true

passwords:
  # A secret with the keys superuser-password, replication-password, rewind-password and restapi-password.
  # Empty: the chart generates one.
  existingSecret: ""

# TLS for PostgreSQL and the REST API.
tls:
  # Generate a CA and a certificate in the secret RELEASE-generated-tls. Unset: a new cluster gets them, and an existing
  # one stays as it is. Argo CD and `helm template` cannot tell these apart, so with them unset means no TLS.
  generate: null
  # A secret with the keys tls.crt, tls.key and ca.crt, which is used instead.
  existingSecret: ""
  # Refuse PostgreSQL connections without TLS. To add TLS to a running cluster, upgrade with false first.
  required: true

# The members can always reach each other. The entries of both lists are peers of a NetworkPolicy.
networkPolicy:
  enabled: true
  # Who may connect to PostgreSQL. The default is every pod in the namespace.
  clients:
  - podSelector: {}
  # Who may connect to the REST API, which also serves the metrics and /ui. Unless `clients` is empty, so may the
  # pods of the namespace that have the label RELEASE-connect: "true".
  restApi: []

spread:
  # "required": at most one member per node. Use "preferred" with fewer nodes than members.
  nodes: required
  # "required": the numbers of members in the zones differ by one at most, and nodes without a zone are not used.
  zones: preferred

# Each member's site is its node's zone. This adds a ClusterRole that allows reading nodes.
siteFromZone: false

# These need the Prometheus operator.
monitoring:
  podMonitor: false
  # The rules cover all clusters that a Prometheus server scrapes, so enable them in one release only.
  rules: false
  # Labels by which Prometheus selects both objects.
  labels: {}

# The objects that hold the cluster's state: "configmaps" or "endpoints". It cannot change after the installation.
store: configmaps

# The leader writes the EndpointSlice of its service, so clients follow it without the controller manager.
# With false and `store: configmaps`, the service selects the leader by its label, and the role `admin` of a namespace
# is enough to install the chart. With that store, this value cannot change after the installation.
endpointSlice: true

# What replaces outdated pods. "patroni": one more small pod, which waits until all other members are ready.
# "kubernetes": the rolling update of the StatefulSet, which can stop the only healthy member.
rollout: patroni

# The time for a fast shutdown with its checkpoint. Processes that remain after it are killed.
terminationGracePeriodSeconds: 120

podSecurityContext:
  runAsNonRoot: true
  # A new volume belongs to this group. On OpenShift, set it to null.
  fsGroup: 999
  # Only the first mount may change permissions, because PostgreSQL does not start if other users can read its data.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# These are added to the members' pods.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# Further containers, such as postgres_exporter. networkPolicy.restApi may connect to their ports.
sidecars: []
