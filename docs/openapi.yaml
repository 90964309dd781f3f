openapi: 3.0.3
info:
  title: Patroni REST API
  version: 5.0.0
  description: |
    The API of one agent. Methods other than GET, HEAD and OPTIONS require the password, client certificate and client
    address configured in `restapi`. HTTP/1.1 connections stay open; `Connection: close` and HTTP/1.0 close them.
    Those methods also accept the headers `X-Patroni-Member` and `X-Patroni-Scope`, and get 421 if one names another member.
    A named login gets 403 for a request or a field that its role does not cover; see docs/operating/logins.md.
  license:
    name: MIT
    url: https://opensource.org/license/mit
servers:
  - url: http://localhost:8008
tags:
  - name: health
    description: |
      Health checks: 200 if the member passes the check of the path, else 503. GET also returns the member's status;
      HEAD and OPTIONS return no body. Paths are matched by substring.
  - name: status
    description: Read-only views of the agent and the DCS.
  - name: operations
    description: Requests that change the member or the cluster.
  - name: ui
    description: The web page and its data, unless `restapi.ui` is off. The data format may change between releases.
paths:
  /:
    &leader_check
    get: &leader_get
      tags: [health]
      summary: Is this member the primary that holds the leader lock?
      responses: &health_responses
        '200': {$ref: '#/components/responses/Fits'}
        '503': {$ref: '#/components/responses/DoesNotFit'}
    head: &health_bare
      tags: [health]
      summary: The same check without a body
      responses:
        '200': {description: 'The check passes'}
        '503': {description: 'The check fails'}
    options: *health_bare
  /primary: *leader_check
  /master: *leader_check
  /read-write: *leader_check
  /leader:
    get:
      tags: [health]
      summary: Does this member hold the leader lock, as primary or standby leader?
      description: >-
        With `watch=true`, the response is 200 with the content type application/x-ndjson, and stays open. It has one
        JSON object for each change of this member's state, for `patroni connect`. An agent that has too many such
        clients responds as without the parameter.
      parameters:
        - $ref: '#/components/parameters/Watch'
        - {name: lag, in: query, description: 'With watch, also send a line when the lag crosses this number of bytes', schema: {type: integer}}
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /standby-leader:
    &standby_leader_check
    get:
      tags: [health]
      summary: Does this member hold the leader lock of a standby cluster?
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /standby_leader: *standby_leader_check
  /replica:
    get:
      tags: [health]
      summary: Is this member a running replica without `noloadbalance`?
      parameters: &replica_parameters
        - {$ref: '#/components/parameters/Lag'}
        - {$ref: '#/components/parameters/ReplicationState'}
        - {$ref: '#/components/parameters/Tags'}
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /read-only:
    get:
      tags: [health]
      summary: Is this member the primary, the standby leader or a replica that passes /replica?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /sync:
    &sync_check
    get:
      tags: [health]
      summary: Is this member a synchronous standby (synchronous_mode on)?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /synchronous: *sync_check
  /quorum:
    get:
      tags: [health]
      summary: Is this member a quorum standby (synchronous_mode quorum)?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /async:
    &async_check
    get:
      tags: [health]
      summary: Is this member a replica that is not synchronous?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /asynchronous: *async_check
  /read-only-sync:
    &read_only_sync_check
    get:
      tags: [health]
      summary: Is this member the leader or a synchronous standby?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /read-only-synchronous: *read_only_sync_check
  /read-only-quorum:
    get:
      tags: [health]
      summary: Is this member the leader or a quorum standby?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /health:
    get:
      tags: [health]
      summary: Is PostgreSQL running?
      parameters:
        - {$ref: '#/components/parameters/Tags'}
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /liveness:
    get:
      tags: [health]
      summary: Is the HA loop running?
      responses:
        '200': {description: 'The HA loop is on time, or the cluster is in maintenance mode'}
        '503': {description: 'The HA loop is late by `ttl` (twice that on a standby)'}
  /readiness:
    get:
      tags: [health]
      summary: Is this member the leader, or a streaming replica within the lag limit?
      parameters:
        - {$ref: '#/components/parameters/Lag'}
        - name: mode
          in: query
          description: Whether lag is measured at the replayed (`apply`) or the received (`write`) position
          schema: {type: string, enum: [apply, write], default: apply}
      responses:
        '200': {description: 'The check passes'}
        '503': {description: 'The check fails'}
  /patroni:
    get:
      tags: [status]
      summary: Status of this member
      responses:
        '200': {$ref: '#/components/responses/Fits'}
  /cluster:
    get:
      tags: [status]
      summary: All members, from a fresh read of the DCS
      responses:
        '200':
          description: The cluster
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Cluster'}
        '503': {$ref: '#/components/responses/NoStore'}
  /state:
    get:
      tags: [status]
      summary: The keys of the DCS with their secrets masked, for `patronictl --url`
      responses:
        '200':
          description: The format of `cluster` and `groups` can change between releases
          content:
            application/json:
              schema:
                type: object
                required: [scope, group, cluster, groups]
                properties:
                  scope: {type: string}
                  group: {type: integer, nullable: true, description: The Citus group of this member}
                  cluster: {type: object}
                  groups: {type: object, description: 'The other Citus groups, by number'}
        '503': {$ref: '#/components/responses/NoStore'}
  /audit:
    get:
      tags: [status]
      summary: The audit record, oldest first; needs a login
      responses:
        '200':
          description: The entries that this member has
          content:
            application/json:
              schema:
                type: object
                required: [scope, entries]
                properties:
                  scope: {type: string}
                  entries:
                    type: array
                    items:
                      type: object
                      required: [id, at, kind, who, member, action, detail, result, count]
                      properties:
                        id: {type: string}
                        at: {type: string, format: date-time}
                        kind: {type: string, enum: [change, refusal, failed_login]}
                        who: {type: string, description: For people}
                        login: {type: string, nullable: true, description: The login that the member has verified}
                        address: {type: string, nullable: true}
                        member: {type: string, description: The member that has recorded it}
                        action: {type: string}
                        detail: {type: string}
                        result: {type: string}
                        count: {type: integer, description: How often it has happened within that minute}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
    post:
      tags: [operations]
      summary: Exchanges entries with another member, or records the `report` of a command
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                scope: {type: string}
                known: {type: object}
                entries: {type: array, items: {type: object}}
                report: {type: object}
            example: {scope: batman, known: {}, entries: []}
      responses:
        '200': {description: The entries that the sender lacks}
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
  /history:
    get:
      tags: [status]
      summary: Past timelines, each with its end position, reason, time and new leader
      responses:
        '200':
          description: One entry per timeline
          content:
            application/json:
              schema: {type: array, items: {type: array, items: {}}}
        '503': {$ref: '#/components/responses/NoStore'}
  /targets:
    get:
      tags: [status]
      summary: The members for the HTTP service discovery of Prometheus
      responses:
        '200':
          description: One group for each member. A cluster from `patroni init` also lists the servers that are off
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  required: [targets, labels]
                  properties:
                    targets: {type: array, items: {type: string}}
                    labels: {type: object, description: '`__scheme__`, and `scope`, `name` and `role` with the prefix `__meta_patroni_`'}
        '503': {$ref: '#/components/responses/NoStore'}
  /incidents:
    get:
      tags: [status]
      summary: Changes of leader and outages, oldest first
      responses:
        '200': &incidents
          description: The incidents that this member knows, and the notes from which they are built
          content:
            application/json:
              schema:
                type: object
                required: [scope, incidents, notes]
                properties:
                  scope: {type: string}
                  incidents: {type: array, items: {$ref: '#/components/schemas/Incident'}}
                  notes: {type: array, items: {type: object}, description: Internal}
    post:
      tags: [operations]
      summary: Adds the notes of another member
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [scope, notes]
              properties:
                scope: {type: string}
                notes: {type: array, items: {type: object}}
            example: {scope: batman, notes: []}
      responses:
        '200': *incidents
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
  /config:
    get:
      tags: [status]
      summary: The dynamic configuration, with its key order preserved; secrets are masked for a caller who may not change it
      responses:
        '200': {$ref: '#/components/responses/Config'}
        '502': {description: 'The DCS holds no dynamic configuration'}
        '503': {$ref: '#/components/responses/NoStore'}
    patch:
      tags: [operations]
      summary: Changes keys of the dynamic configuration; null removes a key
      requestBody: {$ref: '#/components/requestBodies/Config'}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {$ref: '#/components/responses/Config'}
        '409': {description: 'The write failed, usually because of a concurrent change'}
        '503': {description: 'The DCS holds no dynamic configuration or is unreachable'}
    put:
      tags: [operations]
      summary: Replaces the dynamic configuration
      requestBody: {$ref: '#/components/requestBodies/Config'}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {$ref: '#/components/responses/Config'}
        '502': {description: 'The write to the DCS failed'}
        '503': {$ref: '#/components/responses/NoStore'}
  /metrics:
    get:
      tags: [status]
      summary: Metrics for Prometheus
      responses:
        '200': {description: 'The metrics', content: {text/plain: {schema: {type: string}}}}
  /explain:
    get:
      tags: [status]
      summary: What the last cycle of this member decided, and why (`patronictl explain`)
      responses:
        '200':
          description: Name, scope, and the explanation
          content:
            application/json:
              schema:
                type: object
                required: [name, scope]
                properties:
                  name: {type: string}
                  scope: {type: string}
                  cycle: {type: integer, description: Number of the last cycle of this agent process}
                  at: {type: string, format: date-time}
                  rule: {type: string, description: The rule that ended the cycle}
                  since: {type: string, format: date-time, description: Since when this rule has ended every cycle}
                  since_is_known: {type: boolean, description: False if the rule may have applied even earlier}
                  sentence: {type: string, description: 'The summary line in the log, reworded where the words of Patroni would mislead'}
                  doing: {type: string}
                  why: {type: string}
                  facts: {type: object, additionalProperties: true, description: The inputs of the decision}
                  lines: {type: array, items: {type: string}}
                  before:
                    type: array
                    items:
                      type: object
                      properties:
                        at: {type: string, format: date-time}
                        rule: {type: string}
                        sentence: {type: string}
        '503': {description: 'No cycle has been decided yet, or the HA loop does not respond'}
  /doctor:
    get:
      tags: [status]
      summary: Local checks of this member's machine and server (`patronictl doctor`); responds within 8 s
      responses:
        '200':
          description: Name, scope, and the findings
          content:
            application/json:
              schema:
                type: object
                required: [name, scope]
                properties:
                  name: {type: string}
                  scope: {type: string}
                  time: {type: string, format: date-time, description: The agent's clock}
                  store_seconds: {type: number, nullable: true, description: Duration of a DCS read in seconds; null if it failed}
                  store: {type: string, description: The type of the DCS}
                  store_slowest_seconds: {type: number, nullable: true, description: Duration in seconds of the slowest DCS request in the last one to two hours}
                  watchdog_required: {type: boolean}
                  watchdog_failed: {type: boolean}
                  watchdog_unstoppable: {type: boolean, description: 'The device cannot be disarmed (nowayout)'}
                  disks:
                    type: array
                    items:
                      type: object
                      properties:
                        holds: {type: string}
                        path: {type: string}
                        total: {type: integer, description: Bytes}
                        free: {type: integer, description: Bytes available to the server's user}
                  rewind_unfinished: {type: boolean, description: 'pg_rewind is running, or was interrupted'}
                  shown_certificate: {type: object, description: The certificate that the REST API presents; has the fields of an item of certificates}
                  certificates:
                    type: array
                    items:
                      type: object
                      properties:
                        setting: {type: string}
                        path: {type: string}
                        expires: {type: string, nullable: true, format: date-time}
                        error: {type: string, nullable: true}
                  slots:
                    type: array
                    items:
                      type: object
                      properties:
                        name: {type: string}
                        kind: {type: string, enum: [physical, logical]}
                        active: {type: boolean}
                        held: {type: integer, nullable: true, description: Bytes of WAL that the slot retains}
                        wal_status: {type: string, nullable: true}
                        synced: {type: boolean, description: PostgreSQL synchronizes the slot from the primary and keeps it in a promotion}
                        doubt: {type: string, description: 'On a standby: why it may be unsafe to use after a failover'}
                        catalog_age: {type: integer, description: The transactions for which the slot has retained dead catalog rows}
                  subscriptions:
                    type: array
                    items:
                      type: object
                      properties:
                        name: {type: string}
                        database: {type: string}
                        is_asynchronous: {type: boolean, description: Its synchronous_commit is off}
                        delay_seconds: {type: integer, description: 'While its worker is busy: the age of the change that it applies'}
                  stale_indexes: {type: array, items: {type: string}, description: The indexes that a major upgrade has yet to rebuild}
                  dropped_parameters: {type: array, items: {type: string}, description: Parameters that the agent has left out or limited}
                  proxy_hba_gaps:
                    type: array
                    description: The pg_hba rules that the member's proxy cannot apply; absent without a proxy
                    items: {type: object, properties: {text: {type: string}, needs_tls: {type: boolean}, advice: {type: string}, danger: {type: string, enum: [invalid_file, unencrypted]}}}
                  service:
                    type: object
                    properties:
                      login_error: {type: string, nullable: true, description: Why the server has refused a new connection}
                      connection_wait_seconds: {type: integer, description: 'On a primary, how long a new connection has waited for the postmaster'}
                      connections: {type: array, nullable: true, items: {type: integer}, description: 'Those in use, and the limit for ordinary roles'}
                      changed_passwords: {type: array, items: {type: string}, description: The keys of postgresql.authentication whose roles have another password on this primary}
                      authid_grant: {type: array, items: {type: string}, description: The rewind role and the database in which it may read pg_authid}
                      restart_seconds: {type: integer, nullable: true, description: RestartSec of the agent's systemd unit}
                      reached_limits: {type: array, items: {type: string}, description: The roles and databases that have reached their CONNECTION LIMIT}
                      asynchronous_defaults: {type: array, items: {type: string}, description: The roles and databases that set synchronous_commit to off or local}
                      primary_only_rule: {type: string, nullable: true, description: A pg_hba rule of the primary that admits logins which a replica rejects}
                      commits_stall: {type: boolean, description: Commits wait for standbys that confirm nothing}
                  host:
                    type: object
                    description: What the databases need from the host; PostgreSQL 11 and later
                    properties:
                      locales: {type: array, items: {type: string}}
                      problems: {type: array, items: {type: object, properties: {kind: {type: string}, text: {type: string}}}}
                      forbidden_databases: {type: integer, description: Databases that pg_hba denies the agent}
                      unchecked_databases: {type: integer, description: Databases that are left for the next request}
                      altered: {type: object, additionalProperties: {type: integer}, description: One byte of the digest of each ALTER SYSTEM value}
                      secrets: {type: array, nullable: true, items: {type: string}, description: 'The pg_hba options and parameters that hold a secret, without their values'}
                  versions:
                    type: object
                    properties:
                      installed_server: {type: integer, nullable: true}
                      running_agent: {type: string, nullable: true}
                      installed_agent: {type: string, nullable: true, description: Null unless the agent's file has been replaced}
                  proxy_unlisted_clients: {type: string, enum: [Auto, Admit, Refuse, Strict], description: Absent without a proxy}
                  protections:
                    type: object
                    description: For `patronictl harden`
                    properties:
                      in_force: {type: array, items: {type: string}, description: The steps whose settings this member uses}
                      local: {type: array, items: {type: string}, description: Their keys and parameters that its own configuration sets}
                  api_is_private: {type: boolean, description: Every request needs a client certificate}
                  startup:
                    type: object
                    description: What would keep the member from starting again
                    properties:
                      config_error: {type: string, nullable: true, description: Where the configuration files have an error}
                      missing_programs: {type: array, items: {type: string}}
                      missing_methods: {type: array, items: {type: array, items: {type: string}}, description: 'Each replica creation method whose program does not exist, and that program'}
                      disabled_unit: {type: string, nullable: true, description: The systemd unit that is not started at boot}
                      removable_package: {type: string, nullable: true, description: The package that apt autoremove may delete}
                      unawaited_mounts: {type: array, nullable: true, items: {type: string}, description: 'The systemd unit, and the line that it lacks to wait for the file systems of the data'}
                      adoption:
                        type: object
                        description: 'What a restart, a rewind or a new copy takes from an adopted server'
                        properties:
                          lost_variables: {type: array, items: {type: string}, description: The names in Debian's file environment that the agent lacks}
                          replaced_tls_files: {type: array, items: {type: string}, description: The member's TLS files in the data directory}
                          unkept_wal_directory: {type: string, nullable: true, description: The target of pg_wal that a new copy would not use}
                          former_client_ca: {type: string, nullable: true, description: The former ssl_ca_file with other CAs}
                  has_webhook: {type: boolean}
                  has_source_secrets: {type: boolean}
                  debian_warning: {type: string, description: Debian's tools have the data directory registered under another major version}
                  vip:
                    type: object
                    properties:
                      address: {type: string}
                      held: {type: boolean, description: This host has the virtual IP address}
                      managed: {type: boolean, description: '`patroni vip` is running on this host'}
                  memory: {type: integer, description: Bytes of memory of the host or container}
                  wal_bytes: {type: integer, nullable: true}
                  max_wal_size: {type: integer, nullable: true, description: Bytes}
                  archiver_fails_at: {type: string, nullable: true, description: The WAL segment that cannot be archived}
                  archives: {type: boolean, description: An archive_command or archive_library keeps the WAL}
                  unarchived_placeholders: {type: array, items: {type: string}, description: The history files of skipped timelines that could not be archived}
                  archive_backlog: {type: integer, description: The number of WAL files that wait for the archiver}
                  archiver_stall_seconds: {type: integer, description: How long WAL has waited while the archiver completed no file}
                  settings: {type: object, additionalProperties: {type: string}}
                  missing: {type: array, items: {type: string}, description: 'The checks that could not run, and why'}
  /failsafe:
    get:
      tags: [status]
      summary: The members that a primary without DCS access must call
      responses:
        '200':
          description: API URLs by member name
          content:
            application/json:
              schema: {type: object, additionalProperties: {type: string}}
        '502': {description: 'The DCS holds no `failsafe` key'}
    post:
      tags: [operations]
      summary: Failsafe call, by which a primary without DCS access asks to remain the leader
      parameters: &addressee
        - {$ref: '#/components/parameters/Member'}
        - {$ref: '#/components/parameters/Scope'}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name, conn_url, api_url]
              properties:
                name: {type: string}
                conn_url: {type: string}
                api_url: {type: string}
                slots: {type: object, additionalProperties: {type: integer}}
                ttl: {type: integer, description: 'Seconds for which the acceptance is binding; at least the `ttl` of this member'}
            example: {name: postgresql0, conn_url: 'postgres://127.0.0.1:5432/postgres', api_url: 'http://127.0.0.1:8008/patroni'}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: '`Accepted`; the `lsn` header holds the WAL position of this member. With the query `rehearsal=true`: `Admitted`, in any mode and without any effect'}
        '421': {$ref: '#/components/responses/OtherMember'}
        '500': {description: 'The call is rejected; the body gives the reason'}
        '502': {description: 'Failsafe mode is off'}
  /restart:
    post:
      tags: [operations]
      summary: Restarts PostgreSQL now or at a scheduled time, if it matches the filters
      parameters: *addressee
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                schedule: {type: string, format: date-time, description: 'Must include a time zone'}
                role: {type: string, enum: [primary, standby_leader, replica]}
                postgres_version: {type: string, description: 'Restart only if the server version is older than this'}
                timeout: {description: 'Seconds, or a duration with a unit', type: string}
                restart_pending: {description: 'Restart only if a restart is pending; the value is ignored'}
            example: {role: primary}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'The server was restarted'}
        '202': {description: 'Scheduled'}
        '409': {description: 'Another restart is already scheduled'}
        '421': {$ref: '#/components/responses/OtherMember'}
        '422': {description: 'The time is invalid or in the past'}
        '500': {description: 'A restart cannot be scheduled in maintenance mode'}
        '503': {description: 'The restart failed, a filter does not match, or another operation is in progress'}
    delete:
      tags: [operations]
      summary: Cancels the scheduled restart
      parameters: *addressee
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '421': {$ref: '#/components/responses/OtherMember'}
        '200': {description: 'Cancelled'}
        '404': {description: 'Nothing is scheduled'}
        '503': {description: 'The agent did not respond in time'}
  /switchover:
    post:
      tags: [operations]
      summary: Performs a switchover now or at a scheduled time
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [leader]
              properties:
                leader: {type: string}
                candidate: {type: string}
                site: {type: string, description: 'The site of the new leader; ignored if there is a candidate'}
                scheduled_at: {type: string, format: date-time, description: 'Must include a time zone'}
            example: {leader: postgresql0, candidate: postgresql1}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'The leader has changed'}
        '202': {description: 'Scheduled'}
        '412': {description: 'A precondition is not met; the body gives the reason'}
        '422': {description: 'The time is invalid or in the past'}
        '503': {description: 'The operation failed, its result is not known yet, or the DCS is unreachable'}
    delete:
      tags: [operations]
      summary: Cancels the scheduled switchover
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '200': {description: 'Cancelled'}
        '404': {description: 'Nothing is scheduled'}
        '409': {description: 'The write failed, usually because of a concurrent change'}
        '503': {$ref: '#/components/responses/NoStore'}
  /failover:
    post:
      tags: [operations]
      summary: Fails over to a candidate, whether or not there is a leader
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [candidate]
              properties:
                candidate: {type: string}
                leader: {type: string, description: 'Turns the request into a switchover'}
                primary_is_off: {type: boolean, description: 'States that the former primary cannot accept writes; removes the record of a primary in maintenance mode, and adds the candidate to the failsafe key'}
                discard_newer_commits: {type: boolean, description: 'Promotes the candidate without catching up from other standbys, which are rewound; always so without strict_failover'}
            example: {candidate: postgresql1}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'The leader has changed'}
        '412': {description: 'A precondition is not met; the body gives the reason'}
        '503': {description: 'The operation failed, its result is not known yet, or the DCS is unreachable'}
  /reinitialize:
    post:
      tags: [operations]
      summary: Replaces the data directory of this replica with a new copy
      parameters: *addressee
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                force: {type: boolean, description: 'Cancel an operation that is in progress'}
                from_leader: {type: boolean, description: 'Copy only from the leader'}
            example: {force: true}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '421': {$ref: '#/components/responses/OtherMember'}
        '200': {description: 'Started'}
        '503': {description: 'Not started; the body gives the reason'}
  /reload:
    post:
      tags: [operations]
      summary: Reloads the local configuration
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {description: 'The reload is scheduled'}
  /sigterm:
    post:
      tags: [operations]
      summary: Has no effect; use a signal to stop the agent
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {description: 'Received'}
  /wake:
    post:
      tags: [operations]
      summary: Starts an HA cycle now; sent to the leader by a synchronous standby that is about to stop
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {description: The cycle is scheduled}
  /wakeup:
    post:
      tags: [operations]
      summary: Starts an HA cycle now; sent to its standbys by a new leader that runs Python Patroni 5
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '200': {description: The cycle is scheduled}
  /pgbouncer:
    post:
      tags: [operations]
      summary: Pauses the PgBouncer pools and holds the sessions of the session port until a primary is running; sent by a leader that is about to stop
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object, required: [leader], properties: {leader: {type: string}}}
            example: {leader: a}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'The pools are idle, or there are none'}
        '503': {description: 'The pools are not idle; the body gives the reason'}
  /pg_hba:
    get:
      tags: [operations]
      summary: The pg_hba rules that this member's server may have loaded; requested by the members' proxies
      responses:
        '200':
          description: The rules, without the options that can contain passwords
          content:
            application/json:
              schema:
                type: object
                properties:
                  versions: {type: array, items: {type: object}, description: Each version of the file that can still apply}
                  refuses_logins: {type: boolean, description: The server is a standby that cannot start sessions}
                  coverage: {enum: [unconfirmed, complete, incomplete], description: Whether the loaded rules are among the versions}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '504': {description: The file was not read in time}
  /sessions:
    get:
      tags: [operations]
      summary: The sessions of this member's session port
      parameters:
        - {name: check, in: query, description: Also find out why a switchover would close a session, schema: {type: boolean}}
      responses:
        '200':
          description: The sessions
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  properties:
                    client: {type: string}
                    user: {type: string}
                    database: {type: string}
                    tls: {type: boolean}
                    server: {type: string}
                    pid: {type: integer}
                    held: {type: boolean}
                    moves: {type: integer}
                    obstacle: {description: 'Null, or an object with reason and detail'}
        '400': {description: The value of check is invalid}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '404': {description: This member has no session port}
        '504': {description: The proxy does not respond}
  /operation:
    get:
      tags: [operations]
      summary: The current or the last stored operation
      responses:
        '200': {$ref: '#/components/responses/Operation'}
        '503': {description: The DCS is unreachable}
    post:
      tags: [operations]
      summary: Begins a rolling restart, a major upgrade, a restore, a rotation, the change or removal of a member, or one side of a switch
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [kind]
              properties:
                kind: {type: string, enum: [restart, upgrade, rotate, remove, set, switch, restore]}
                requested_by: {type: string}
                pending: {type: boolean, description: 'restart: only members with a pending restart'}
                timeout: {description: 'restart: how long a member may take to stream again, such as 60 or 2min'}
                to:
                  oneOf: [{type: integer}, {type: string}]
                  description: 'upgrade: the new major version. restore: a time in ISO 8601 with its zone, or `latest`; send the request to the leader, if there is one'
                to_lsn: {type: string, description: 'restore, instead of `to`: stop before the record at this position'}
                to_name: {type: string, description: 'restore, instead of `to`: a restore point'}
                before_drop: {type: string, description: 'restore, instead of `to`: stop before DATABASE.SCHEMA.TABLE was last dropped or truncated'}
                timeline: {type: integer, description: 'restore: the timeline to follow'}
                backup: {type: string, description: 'restore: the label of the only backup to use, or the name of a kept backup'}
                repository: {type: string, description: 'restore: use only this further repository'}
                confirmed: {type: boolean, description: 'restore: replace the data without waiting for the action `confirm`'}
                no_rollback: {type: boolean, description: 'restore: proceed although the present state is not in the repository'}
                commit_alone: {type: boolean, description: 'restore: suspend strict mode from the restore until a standby streams'}
                check: {type: boolean, description: 'upgrade, switch: only look for obstacles'}
                keep: {type: string, description: 'upgrade: the standby that stays on the old version'}
                what: {type: string, enum: [passwords, certificates, authority], description: 'rotate: the secrets to replace'}
                member: {type: string, description: 'remove: the member or witness. set: the member. restore: the member that recovers and becomes the primary'}
                role: {type: string, enum: [standby, reporting], description: 'set: the new role'}
                delay: {description: 'set: the replay delay of a reporting member, such as 3600 or 1h'}
                parameters: {type: object, description: 'set: PostgreSQL parameters of this member; null removes one'}
                side: {type: string, enum: [source, target], description: 'switch: the part of this cluster. Send the request to its leader, and to the target first'}
                other: {type: object, description: 'switch: the other cluster: `name`, and `servers`, a list of `host`, `port` and `api_url`'}
                slot: {type: string, description: 'switch: the permanent slot on the target that the source will stream from'}
                id: {type: string, description: 'switch: for the source, the `id` of the record of the target'}
            example: {kind: restart, pending: true}
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'The check of a switch has found no obstacle. `lost_slots` lists the logical slots that would not move, and `archive_backlog` counts the WAL files that wait for the archiver'}
        '202': {$ref: '#/components/responses/Operation'}
        '409': {description: The record was changed concurrently}
        '412': {description: 'Refused; the body gives the reason'}
        '503': {description: The DCS is unreachable}
    patch:
      tags: [operations]
      summary: Finishes an upgrade or a restore, rolls it back, or confirms or declines a restore
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties:
                action: {type: string, enum: [finish, rollback, confirm, decline, commit_alone]}
                commit_alone: {type: boolean, description: 'confirm, rollback: suspend strict mode from the replacement of the data until a standby streams'}
                id: {type: string, description: The request is refused unless the operation has this ID}
            example: {action: finish}
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '202': {$ref: '#/components/responses/Operation'}
        '409': {description: The record was changed concurrently}
        '412': {description: 'Refused; the body gives the reason'}
        '503': {description: The DCS is unreachable}
    delete:
      tags: [operations]
      summary: Aborts the operation
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {$ref: '#/components/responses/Operation'}
        '409': {description: The record was changed concurrently}
        '412': {description: 'Refused; the body gives the reason'}
        '503': {description: The DCS is unreachable}
  /backup:
    get:
      tags: [status]
      summary: The state of the backups, as the DCS has it
      responses:
        '200':
          description: The state
          content:
            application/json:
              schema:
                type: object
                required: [enabled, backup_overdue, windows, verification_overdue, problems]
                properties:
                  enabled: {type: boolean}
                  repo: {type: string, nullable: true}
                  last_backup: {$ref: '#/components/schemas/Backup'}
                  backup_overdue: {type: boolean}
                  backup_error: {type: string, nullable: true, description: Why the last attempt has failed}
                  checked_at: {type: string, format: date-time, nullable: true, description: When the leader last listed the repository}
                  windows: {type: array, items: {$ref: '#/components/schemas/Window'}, description: 'The last four, oldest first'}
                  last_verification: {type: object, nullable: true, description: '`id`, `member`, `at`, `seconds` and `error`, and if known `backup` and `last_commit`'}
                  verification_overdue: {type: boolean}
                  stopped: {type: boolean, description: The section was removed without `patronictl backup disable`}
                  archive_lag_seconds: {type: integer, nullable: true, description: The age of the oldest completed segment that the repository lacks; null if unknown}
                  archive_lacks: {type: string, nullable: true, description: That segment at the last measurement}
                  archive_failing: {type: boolean}
                  expiry_suspended: {type: boolean, description: 'No backup expires, because the stanza had older ones and no retention is set'}
                  foreign_timeline: {type: integer, nullable: true, description: A timeline in the repository that a restore could take for that of the cluster}
                  running: {type: object, nullable: true, description: '`id`, `job` (`full`, `diff`, `kept` or `verify`), `keep`, `backup`, `member`, `marker` and `activity`'}
                  problems: {type: object, additionalProperties: {type: string}, description: 'Why a member cannot use the repository, by name'}
                  repositories: {type: object, additionalProperties: {type: object}, description: 'The same fields for each further repository, by name'}
        '503': {$ref: '#/components/responses/NoStore'}
    post:
      tags: [operations]
      summary: Lists a repository, requests a backup or a verification, deletes a kept backup, or commits a marker on the primary and waits until it is archived
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties:
                action: {type: string, enum: [list, now, verify, archive, release]}
                repository: {type: string, description: A further repository instead of the first}
                full: {type: boolean, description: 'now: a full backup instead of a differential one'}
                keep: {type: string, description: 'now: a kept backup with this name'}
                backup: {type: string, description: 'verify: a label, or the name of a kept backup'}
                kept: {type: string, description: 'release: the name of the backup'}
            example: {action: list}
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200':
          description: '`archived` and `marker` for `archive`, `released` for `release`, and the other fields for `list`'
          content:
            application/json:
              schema:
                type: object
                properties:
                  archived: {type: boolean}
                  marker: {type: object, nullable: true, description: 'The `timeline` and `lsn` of the marker, if it is archived'}
                  released: {type: string}
                  kept: {type: array, items: {type: object}, description: 'The kept backups, with `name`, `major`, `backup` and `error`'}
                  checked_at: {type: string, format: date-time}
                  place: {type: string, description: The repository and the stanza}
                  system_id: {type: string}
                  timeline: {type: integer}
                  backups: {type: array, items: {$ref: '#/components/schemas/Backup'}, description: 'Those on the history of that timeline, oldest first'}
                  windows: {type: array, items: {$ref: '#/components/schemas/Window'}}
                  earlier: {type: array, items: {$ref: '#/components/schemas/Backup'}, description: Those from before the last major upgrade or its rollback}
                  lacks_tablespace: {type: boolean, description: A tablespace was created after the last backup}
        '202': {description: '`now` and `verify`: the `request` with its `id`, by which GET /backup reports it'}
        '409': {description: The state of the backups was changed concurrently}
        '412': {description: 'That repository is not enabled, another request has not ended, the named backup is unknown or in use, or `archive` was not sent to the leader'}
        '503': {description: 'The DCS or the repository is unreachable, or the primary cannot commit'}
  /probe:
    post:
      tags: [operations]
      summary: Logs in to servers of another cluster, or to the other members, as the replication user and the rewind user
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                host: {type: string, description: 'One host, or up to 32 separated by commas'}
                port: {type: integer}
                configured: {type: boolean, description: 'Probe the servers of `standby_cluster` instead'}
                members: {type: boolean, description: 'Probe the other members instead, and rehearse a failsafe call. The response then has only `members`'}
                standbys: {type: boolean, description: 'On a primary, write a WAL record instead, and wait up to 2 s for the standbys. The response then has only `standbys`'}
            example: {host: 10.0.1.1, port: 5432}
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200':
          description: What was found
          content:
            application/json:
              schema:
                type: object
                properties:
                  standbys:
                    type: object
                    properties:
                      confirmed: {type: array, items: {type: string}, description: By application_name}
                      commits_hang: {type: boolean}
                  members:
                    type: array
                    items:
                      type: object
                      properties:
                        name: {type: string}
                        round_trip_seconds: {type: number, nullable: true}
                        failsafe_error: {type: string, nullable: true, description: Why the member would not admit a failsafe call}
                        rewind_error: {type: string, nullable: true, description: Why pg_rewind could not use its server}
                  position: {type: integer, nullable: true, description: The WAL position of this member}
                  servers:
                    type: array
                    items:
                      type: object
                      properties:
                        host: {type: string}
                        port: {type: integer}
                        identity: {description: '`system_id`, `timeline` and `lsn`, or null if the replication user cannot log in'}
                        state: {description: '`accepts_writes`, `physical_slots`, `logical_slots` and `may_rewind`, or null if the rewind user cannot log in'}
                        error: {type: string, nullable: true}
        default: {description: The agent did not respond in time}
  /join:
    get:
      tags: [operations]
      summary: The CA certificates, which `patroni join` compares with its token; only with `membership.dir`
      responses:
        '200':
          description: The certificates
          content:
            application/json:
              schema: {type: object, required: [authorities], properties: {authorities: {type: string}}}
        '503': {description: This member cannot read its files}
    post:
      tags: [operations]
      summary: A step of `patroni join`; only with `membership.dir`. The token replaces the password
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [token, step]
              properties:
                token: {type: string}
                step: {type: string, enum: [describe, check, join]}
                host: {type: object, description: 'check and join: the name, address, ports, time, version and public key'}
            example: {token: 00000000.00000000000000000000000000000000.00000000000000000000000000000000, step: describe}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'describe: the cluster; join: the list of members and the shared secrets'}
        '403': {description: 'The token is invalid, or the client address or the origin is not allowed'}
        '409': {description: The list of members was changed concurrently}
        '412': {description: 'Refused; the body gives the reason'}
        '429': {description: Too many failed attempts within a minute}
        '503': {description: 'The DCS is unreachable, or this member is not ready'}
  /parcel:
    post:
      tags: [operations]
      summary: A piece of an upgrade's catalog or of a restore's new WAL; requested by a standby
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [member, token, offset]
              properties: {member: {type: string}, token: {type: string}, offset: {type: integer}}
            example: {member: postgresql1, token: secret, offset: 0}
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '400': {$ref: '#/components/responses/BadBody'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: Up to 4 MiB of the parcel}
        '503': {description: 'The DCS is unreachable, or this member has no parcel'}
  /citus: &worker_event
    post:
      tags: [operations]
      summary: Notifies the coordinator of a primary change in a Citus worker group
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: object}
            example: {type: after_promote}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'Received'}
  /mpp: *worker_event
  /ui:
    get:
      tags: [ui]
      summary: The web page
      responses:
        '200':
          description: One HTML document
          headers:
            Content-Security-Policy: {schema: {type: string}}
  /ui/state:
    get:
      tags: [ui]
      summary: Members, candidates and findings of the whole cluster
      responses:
        '200':
          description: The cluster as this member sees it
          content:
            application/json:
              schema:
                type: object
                required: [scope, name, time, groups]
                properties:
                  scope: {type: string}
                  name: {type: string, description: This member}
                  group: {description: Its Citus group or null}
                  time: {type: integer, description: Milliseconds since the epoch}
                  login: {type: boolean, description: A login is configured}
                  store_failed: {type: boolean}
                  store_seen: {description: Time of the last DCS read or null}
                  groups: {type: array, items: {type: object}, description: One entry without Citus}
                  incidents: {type: array, items: {$ref: '#/components/schemas/Incident'}, description: 'The last five, newest first'}
        default: {description: '429: too many requests are open'}
  /ui/member:
    get:
      tags: [ui]
      summary: This member's data for the /ui/state of other members
      responses:
        '200': {description: 'The status of /patroni; under `ui` the lease, the last decision and the synchronous settings'}
  /ui/history:
    get:
      tags: [ui]
      summary: One member's events, lag and lease of the last day
      parameters:
        - &ui_member {name: member, in: query, schema: {type: string}, description: Defaults to this member}
        - &ui_group {name: group, in: query, schema: {type: integer}, description: Its Citus group}
      responses:
        '200':
          description: Oldest first
          content:
            application/json:
              schema:
                type: object
                required: [revision, events, samples]
                properties:
                  revision: {type: integer, description: Changes with each event}
                  events: {type: array, items: {type: object}}
                  samples: {type: array, items: {type: object}}
        default: {description: '404: no such member; 429: too many requests are open; 502: no history from that member'}
  /ui/login:
    post:
      tags: [ui]
      summary: Checks whether this client may perform actions; starts no session
      parameters:
        - &ui_header {name: X-Patroni-UI, in: header, required: true, schema: {type: string}}
      responses:
        '200': {description: 'The login, its role, the buttons that it may use and the newest audit entries'}
        '403': &ui_refused {description: 'No login is configured, or the origin, address or certificate is rejected'}
        default: {description: '401, without a challenge: wrong password'}
  /ui/action:
    post:
      tags: [ui]
      summary: Forwards the body to an endpoint of a member, after the checks of /ui/login
      parameters:
        - {name: endpoint, in: query, required: true, schema: {enum: [switchover, restart, reinitialize, config]}}
        - *ui_member
        - *ui_group
        - *ui_header
      responses:
        '200': {description: Done}
        '403': *ui_refused
        default: {description: 'The response of the endpoint; or 400: no such endpoint, 404: no such member, 502: no response'}
components:
  parameters:
    Lag:
      name: lag
      in: query
      description: Maximum lag behind the leader, in bytes or with a unit (kB, MB, GB, TB)
      schema: {type: string}
      example: 16MB
    Watch:
      name: watch
      in: query
      description: Stream the changes
      schema: {type: boolean}
    ReplicationState:
      name: replication_state
      in: query
      description: The required replication state
      schema: {type: string, enum: [streaming, in archive recovery]}
    Tags:
      name: tags
      in: query
      description: '`tag_NAME=VALUE`: the member must have all the given tags'
      schema: {type: object, additionalProperties: {type: string}}
      style: form
      explode: true
    Member:
      name: X-Patroni-Member
      in: header
      description: The name of the member that the request is for, percent-encoded
      schema: {type: string}
    Scope:
      name: X-Patroni-Scope
      in: header
      description: The scope of the member that the request is for, percent-encoded
      schema: {type: string}
  requestBodies:
    Config:
      required: true
      content:
        application/json:
          schema: {type: object, minProperties: 1}
          example: {ttl: 40}
  responses:
    OtherMember:
      description: The request names another member or scope, and has no effect
    Operation:
      description: The record of the operation
      content:
        application/json:
          schema:
            type: object
            required: [kinds, summary, operation]
            properties:
              kinds: {type: array, items: {type: string}, description: The kinds that this agent can take part in}
              summary: {description: 'One line for people, or null'}
              operation: {description: 'The record as docs/internals/stored-operations.md describes it, or null'}
    Fits:
      description: The check passes; the body is the member's status
      content: &status_content
        application/json:
          schema: {$ref: '#/components/schemas/Status'}
    DoesNotFit:
      description: The check fails; the body is the member's status
      content: *status_content
    Config:
      description: The dynamic configuration
      content:
        application/json:
          schema: {type: object}
    NoStore: {description: 'The DCS is unreachable'}
    BadBody: {description: 'The body is not a JSON object, has more than 100 levels or contains an invalid value; the response gives the details'}
    NoPassword:
      description: The password is missing or wrong
      headers:
        WWW-Authenticate: {schema: {type: string}}
    NotAllowed: {description: 'The client address or the origin is not allowed, a client certificate is required, or the role of the login is too low'}
    SlowBody: {description: 'The body did not arrive in time, or before newer bodies needed its memory'}
    NoLength: {description: 'Content-Length is missing'}
    LargeBody: {description: 'The body is larger than restapi.max_request_body_size (4 MiB), or has more than 100,000 values'}
  schemas:
    Backup:
      type: object
      nullable: true
      properties:
        label: {type: string}
        is_full: {type: boolean}
        started_at: {type: string, format: date-time}
        ended_at: {type: string, format: date-time}
        timeline: {type: integer}
        start_lsn: {type: integer}
        stop_lsn: {type: integer}
        size: {type: integer, description: Bytes of the data directory}
        stored: {type: integer, description: Bytes that it added to the repository}
        has_bad_pages: {type: boolean, description: It has pages with a wrong checksum}
    Window:
      type: object
      description: A range of possible restore targets
      properties:
        from: {type: string, format: date-time}
        to: {type: string, format: date-time}
        from_lsn: {type: integer}
        to_lsn: {type: integer}
        missing: {type: string, nullable: true, description: The missing segment at which it ends}
    Incident:
      type: object
      description: docs/operating/incidents.md describes the fields and the causes
      required: [began_at, planned, cause, summary, downtime_is_estimate, wal_lost, others]
      properties:
        began_at: {type: string, format: date-time}
        ended_at: {type: string, format: date-time, nullable: true}
        planned: {type: boolean}
        cause: {type: string}
        summary: {type: string}
        requested_by: {type: string, nullable: true}
        old_leader: {type: string, nullable: true}
        new_leader: {type: string, nullable: true}
        timeline: {type: integer, nullable: true}
        writes_stopped_at: {type: string, format: date-time, nullable: true}
        writes_resumed_at: {type: string, format: date-time, nullable: true}
        downtime_seconds: {type: number, nullable: true}
        downtime_is_estimate: {type: boolean}
        wal_lost:
          type: object
          properties:
            text: {type: string}
            min_bytes: {type: integer}
            max_bytes: {type: integer, nullable: true}
            synchronous: {type: boolean}
            unconfirmed_by: {type: array, items: {type: string}}
        others:
          type: array
          items: {type: object, properties: {member: {type: string}, reason: {type: string}}}
        redundant_at: {type: string, format: date-time, nullable: true}
    Status:
      type: object
      required: [state, role, dcs_last_seen, patroni]
      properties:
        state: {type: string, description: '`unknown` while PostgreSQL is running but does not respond'}
        postmaster_start_time: {type: string, nullable: true}
        role: {type: string}
        server_version: {type: integer, nullable: true}
        xlog:
          type: object
          properties:
            location: {type: integer}
            received_location: {type: integer}
            replayed_location: {type: integer}
            replayed_timestamp: {type: string, nullable: true}
            paused: {type: boolean}
        sync_standby: {type: boolean}
        quorum_standby: {type: boolean}
        timeline: {type: integer, nullable: true}
        replication_state: {type: string}
        replication:
          type: array
          items:
            type: object
            properties:
              usename: {type: string, nullable: true}
              application_name: {type: string}
              client_addr: {type: string, nullable: true}
              state: {type: string}
              sync_state: {type: string}
              sync_priority: {type: integer}
        pause: {type: boolean}
        cluster_unlocked: {type: boolean}
        failsafe_mode_is_active: {type: boolean}
        dcs_last_seen: {type: integer}
        tags: {type: object}
        site: {type: string}
        database_system_identifier: {type: string}
        pending_restart: {type: boolean}
        pending_restart_reason: {type: object}
        patroni:
          type: object
          required: [version, scope, name]
          properties:
            version: {type: string}
            scope: {type: string}
            name: {type: string}
        scheduled_restart: {type: object}
        watchdog_failed: {type: boolean}
        guard: {type: string, enum: [idle, armed, broken], description: 'State of the process that enforces the lease deadline'}
        progress:
          type: object
          description: Progress of a copy, a rewind or a recovery
          required: [work, bytes]
          properties:
            work: {type: string, enum: [base backup, rewind, recovery]}
            bytes: {type: integer}
            total_bytes: {type: integer, nullable: true}
            percent: {type: integer, nullable: true}
        checkpoint_before_stop: {type: boolean, description: The leader still serves clients during a long checkpoint before a planned stop}
        disk_full: {type: boolean, description: The disk of the data directory or of its WAL is full}
        replays_own_wal:
          type: boolean
          description: The standby has not yet replayed all the WAL on its disk since it started, so it has more than `xlog` shows
        logger_queue_size: {type: integer}
        logger_records_lost: {type: integer}
        newest_timeline:
          type: integer
          description: 'The newest timeline in the control data and history files; 0 for an empty data directory'
        timeline_start:
          type: object
          description: The WAL record with which a promotion began the server's timeline, as long as it is in `pg_wal`
          required: [timeline, crc]
          properties:
            timeline: {type: integer}
            crc: {type: integer}
        switch_points:
          type: array
          description: The last eight lines of the history file of that timeline, as timeline and switch point
          items: {type: array, items: {type: integer}}
        complete_location:
          type: integer
          description: The end of the last complete record, if the WAL that a standby has received ends inside a record
        ballot:
          type: integer
          description: 'In quorum mode, the ballot of the lock holder for which this standby has detached, or 0'
        disk_stalled: {type: boolean, description: A test write to `pg_wal` has been running for 2 s or longer}
        disk_write_age:
          description: On a standby, with `check=disk` in the query. The seconds since the last completed test write to `pg_wal` began, or null. Each such request begins a write
        last_switchover:
          type: string
          enum: [copying_slots, lacks_slots, stopping, cancelled, interrupted]
          description: The state of the last switchover from this member. Absent if a successor has received all WAL
        shutdown_checkpoint:
          type: integer
          description: The position of the shutdown checkpoint of a primary that the agent has stopped, until it is started again
        replication_fault:
          type: string
          enum: [diverged, missing_wal]
          description: Why the standby cannot follow the leader; replica health checks return 503 while this is set
        unfenced_primary:
          type: string
          description: The name of a former leader whose agent is down and whose PostgreSQL this member found writable
        foreign_standby_names:
          type: array
          items: {type: string}
          description: On a primary in a synchronous mode, the members whose names are used by a replication connection that is not theirs
    Cluster:
      type: object
      required: [members, scope]
      properties:
        members:
          type: array
          items:
            type: object
            required: [name, role, state]
            properties:
              name: {type: string}
              role: {type: string, enum: [leader, standby_leader, replica, sync_standby, quorum_standby]}
              state: {type: string}
              api_url: {type: string}
              site: {type: string}
              host: {type: string}
              port: {type: integer}
              timeline: {type: integer}
              pending_restart: {type: boolean}
              pending_restart_reason: {type: object}
              scheduled_restart: {type: object}
              replication_fault: {type: string, enum: [diverged, missing_wal]}
              tags: {type: object}
              receive_lag: {description: 'Bytes, or `unknown`'}
              receive_lsn: {type: string}
              replay_lag: {description: 'Bytes, or `unknown`'}
              replay_lsn: {type: string}
              lag: {description: 'Bytes, or `unknown`'}
              lsn: {type: string}
        scope: {type: string}
        pause: {type: boolean}
        operation: {type: string, description: The operation that is under way}
        scheduled_switchover:
          type: object
          properties:
            at: {type: string}
            from: {type: string}
            to: {type: string}
