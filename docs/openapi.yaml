openapi: 3.0.3
info:
  title: Patroni REST API
  version: 4.1.5
  description: |
    What one agent answers. Methods other than GET, HEAD and OPTIONS ask for the password, the client certificate and
    the address that `restapi` demands. HTTP/1.1 connections are kept open; `Connection: close` and HTTP/1.0 end them.
  license:
    name: MIT
    url: https://opensource.org/license/mit
servers:
  - url: http://localhost:8008
tags:
  - name: health
    description: |
      State of the member as a status code: 200 when it is what the path asks for, else 503. GET shows the status
      besides; HEAD and OPTIONS have no body. Paths are matched by what they contain.
  - name: status
    description: What the agent and the store know.
  - name: operations
    description: Changes.
  - name: ui
    description: The page and its data, unless `restapi.ui` is off. The form of the data may change with the page.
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
      summary: The same without a body
      responses:
        '200': {description: 'It is'}
        '503': {description: 'It is not'}
    options: *health_bare
  /primary: *leader_check
  /master: *leader_check
  /read-write: *leader_check
  /leader:
    get:
      tags: [health]
      summary: Does this member hold the leader lock, as primary or standby leader?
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
      summary: Is this member the primary, the standby leader or a replica as /replica has it?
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
      summary: Is this member a standby of the quorum (synchronous_mode quorum)?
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
      summary: Is this member the leader or a standby of the quorum?
      parameters: *replica_parameters
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /health:
    get:
      tags: [health]
      summary: Does PostgreSQL run?
      parameters:
        - {$ref: '#/components/parameters/Tags'}
      responses: *health_responses
    head: *health_bare
    options: *health_bare
  /liveness:
    get:
      tags: [health]
      summary: Does the HA loop go round? Late by `ttl` (twice that on a standby) it does not; always 200 in pause
      responses:
        '200': {description: 'It does'}
        '503': {description: 'It does not'}
  /readiness:
    get:
      tags: [health]
      summary: Is this member the leader, or a replica that streams and keeps up?
      parameters:
        - {$ref: '#/components/parameters/Lag'}
        - name: mode
          in: query
          description: Which position counts, the replayed or the received one
          schema: {type: string, enum: [apply, write], default: apply}
      responses:
        '200': {description: 'It is'}
        '503': {description: 'It is not'}
  /patroni:
    get:
      tags: [status]
      summary: Status of this member
      responses:
        '200': {$ref: '#/components/responses/Fits'}
  /cluster:
    get:
      tags: [status]
      summary: All members, from a fresh read of the store
      responses:
        '200':
          description: The cluster
          content:
            application/json:
              schema: {$ref: '#/components/schemas/Cluster'}
        '503': {$ref: '#/components/responses/NoStore'}
  /history:
    get:
      tags: [status]
      summary: Timelines that were left, each with position, reason, time and new leader
      responses:
        '200':
          description: The lines of the history
          content:
            application/json:
              schema: {type: array, items: {type: array, items: {}}}
        '503': {$ref: '#/components/responses/NoStore'}
  /config:
    get:
      tags: [status]
      summary: The dynamic configuration, keys in their order
      responses:
        '200': {$ref: '#/components/responses/Config'}
        '502': {description: 'There is none in the store'}
        '503': {$ref: '#/components/responses/NoStore'}
    patch:
      tags: [operations]
      summary: Changes keys of the dynamic configuration; null removes one
      requestBody: {$ref: '#/components/requestBodies/Config'}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {$ref: '#/components/responses/Config'}
        '409': {description: 'Somebody else has changed it meanwhile'}
        '503': {description: 'There is none in the store; or the store does not answer'}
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
        '502': {description: 'It could not be written'}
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
                  since: {type: string, format: date-time, description: Since when cycles have ended with it}
                  since_is_known: {type: boolean, description: What was before is remembered}
                  sentence: {type: string, description: The line in the log}
                  doing: {type: string}
                  why: {type: string}
                  facts: {type: object, additionalProperties: true, description: What the decision rested on}
                  lines: {type: array, items: {type: string}}
                  before:
                    type: array
                    items:
                      type: object
                      properties:
                        at: {type: string, format: date-time}
                        rule: {type: string}
                        sentence: {type: string}
        '503': {description: 'No cycle has been decided yet, or the HA loop does not answer'}
  /doctor:
    get:
      tags: [status]
      summary: What only this agent can see of its machine and its server (`patronictl doctor`); comes within 8 s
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
                  store_seconds: {type: [number, 'null'], description: How long a read of the store took; null if it failed}
                  store_slowest_seconds: {type: [number, 'null'], description: The slowest request to the store in the last one to two hours}
                  watchdog_required: {type: boolean}
                  watchdog_failed: {type: boolean}
                  watchdog_unstoppable: {type: boolean, description: 'Nothing can disarm the device (nowayout)'}
                  disks:
                    type: array
                    items:
                      type: object
                      properties:
                        holds: {type: string}
                        path: {type: string}
                        total: {type: integer, description: Bytes}
                        free: {type: integer, description: Bytes left for the server's user}
                  certificates:
                    type: array
                    items:
                      type: object
                      properties:
                        setting: {type: string}
                        path: {type: string}
                        expires: {type: [string, 'null'], format: date-time}
                        error: {type: [string, 'null']}
                  slots:
                    type: array
                    items:
                      type: object
                      properties:
                        name: {type: string}
                        kind: {type: string, enum: [physical, logical]}
                        active: {type: boolean}
                        held: {type: [integer, 'null'], description: Bytes of WAL that it holds}
                        wal_status: {type: [string, 'null']}
                        doubt: {type: string, description: 'On a standby: why it may be unsafe to use after a failover'}
                  wal_bytes: {type: [integer, 'null']}
                  max_wal_size: {type: [integer, 'null'], description: Bytes}
                  archiver_fails_at: {type: [string, 'null'], description: The segment}
                  settings: {type: object, additionalProperties: {type: string}}
                  missing: {type: array, items: {type: string}, description: 'What could not be looked at, and why'}
  /failsafe:
    get:
      tags: [status]
      summary: The members that a primary without a store has to ask
      responses:
        '200':
          description: API addresses by name
          content:
            application/json:
              schema: {type: object, additionalProperties: {type: string}}
        '502': {description: 'There is no such map'}
    post:
      tags: [operations]
      summary: A primary without a store asks to be left in the lead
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
                ttl: {type: integer, description: 'For how many seconds the agreement is asked; without it for the `ttl` of this member'}
            example: {name: postgresql0, conn_url: 'postgres://127.0.0.1:5432/postgres', api_url: 'http://127.0.0.1:8008/patroni'}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: '`Accepted`; the header `lsn` has the position that this member has'}
        '500': {description: 'It is not left in the lead; the body has the reason'}
        '502': {description: 'Fail-safe mode is off'}
  /restart:
    post:
      tags: [operations]
      summary: Restarts PostgreSQL now or later, if it is what the filters ask for
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                schedule: {type: string, format: date-time, description: 'With a time zone'}
                role: {type: string, enum: [primary, standby_leader, replica]}
                postgres_version: {type: string, description: 'Only when the server is older'}
                timeout: {description: 'Seconds or a size with a unit', type: string}
                restart_pending: {description: 'Only when a restart is pending, whatever the value'}
            example: {role: primary}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'Done'}
        '202': {description: 'Noted for later'}
        '409': {description: 'Another one is noted already'}
        '422': {description: 'The time cannot be read or is over'}
        '500': {description: 'Nothing is noted in pause'}
        '503': {description: 'It failed, a filter does not fit, or something else is under way'}
    delete:
      tags: [operations]
      summary: Forgets the restart that was noted
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '200': {description: 'Forgotten'}
        '404': {description: 'None was noted'}
        '503': {description: 'The agent did not answer in time'}
  /switchover:
    post:
      tags: [operations]
      summary: The leader hands over, now or later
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
                scheduled_at: {type: string, format: date-time, description: 'With a time zone'}
            example: {leader: postgresql0, candidate: postgresql1}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'Somebody else leads'}
        '202': {description: 'Noted for later'}
        '412': {description: 'It is not possible; the body has the reason'}
        '422': {description: 'The time cannot be read or is over'}
        '503': {description: 'It failed, nobody knows yet, or the store does not answer'}
    delete:
      tags: [operations]
      summary: Forgets the switchover that was noted
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '200': {description: 'Forgotten'}
        '404': {description: 'None was noted'}
        '409': {description: 'It was changed meanwhile'}
        '503': {$ref: '#/components/responses/NoStore'}
  /failover:
    post:
      tags: [operations]
      summary: A candidate takes over, with or without a leader
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [candidate]
              properties:
                candidate: {type: string}
                leader: {type: string, description: 'Makes it a switchover'}
            example: {candidate: postgresql1}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '411': {$ref: '#/components/responses/NoLength'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'Somebody else leads'}
        '412': {description: 'It is not possible; the body has the reason'}
        '503': {description: 'It failed, nobody knows yet, or the store does not answer'}
  /reinitialize:
    post:
      tags: [operations]
      summary: Removes the data directory of this replica and copies it anew
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              properties:
                force: {type: boolean, description: 'Also while something else is under way'}
                from_leader: {type: boolean, description: 'Copy from the leader and nobody else'}
            example: {force: true}
      responses:
        '400': {$ref: '#/components/responses/BadBody'}
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '408': {$ref: '#/components/responses/SlowBody'}
        '413': {$ref: '#/components/responses/LargeBody'}
        '200': {description: 'Begun'}
        '503': {description: 'Not begun; the body has the reason'}
  /reload:
    post:
      tags: [operations]
      summary: Reads the local configuration again
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {description: 'It will be read'}
  /sigterm:
    post:
      tags: [operations]
      summary: Answers only; processes are stopped by signals
      responses:
        '401': {$ref: '#/components/responses/NoPassword'}
        '403': {$ref: '#/components/responses/NotAllowed'}
        '202': {description: 'Heard'}
  /pgbouncer:
    post:
      tags: [operations]
      summary: The leader is about to stop; pause the pools until a primary runs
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
        '503': {description: 'Why the pools are not idle'}
  /citus: &worker_event
    post:
      tags: [operations]
      summary: Event of a Citus worker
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
        '200': {description: 'Heard'}
  /mpp: *worker_event
  /ui:
    get:
      tags: [ui]
      summary: The page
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
                  store_seen: {description: When the store was last read or null}
                  groups: {type: array, items: {type: object}, description: One entry without Citus}
        default: {description: '429: too many requests are open'}
  /ui/member:
    get:
      tags: [ui]
      summary: What another member reads for its /ui/state
      responses:
        '200': {description: 'The status of /patroni; under `ui` the lease, the last decision and the synchronous settings'}
  /ui/history:
    get:
      tags: [ui]
      summary: One member's events, lag and lease of the last day
      parameters:
        - &ui_member {name: member, in: query, schema: {type: string}, description: Without it this member}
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
      summary: Checks whether this client may act; starts no session
      parameters:
        - &ui_header {name: X-Patroni-UI, in: header, required: true, schema: {type: string}}
      responses:
        '200': {description: It may}
        '403': &ui_refused {description: 'No login is configured, or origin, address or certificate are refused'}
        default: {description: '401, without a challenge: wrong password'}
  /ui/action:
    post:
      tags: [ui]
      summary: Passes the body to an endpoint of a member, after the checks of /ui/login
      parameters:
        - {name: endpoint, in: query, required: true, schema: {enum: [switchover, restart, reinitialize, config]}}
        - *ui_member
        - *ui_group
        - *ui_header
      responses:
        '200': {description: Done}
        '403': *ui_refused
        default: {description: 'What the endpoint answers; or 400: no such endpoint, 404: no such member, 502: no answer'}
components:
  parameters:
    Lag:
      name: lag
      in: query
      description: How far behind the leader at most, in bytes or with a unit (kB, MB, GB, TB)
      schema: {type: string}
      example: 16MB
    ReplicationState:
      name: replication_state
      in: query
      description: Only a replica in this state
      schema: {type: string, enum: [streaming, in archive recovery]}
    Tags:
      name: tags
      in: query
      description: '`tag_NAME=VALUE`: only a member with this tag; all that are given count'
      schema: {type: object, additionalProperties: {type: string}}
      style: form
      explode: true
  requestBodies:
    Config:
      required: true
      content:
        application/json:
          schema: {type: object, minProperties: 1}
          example: {ttl: 40}
  responses:
    Fits:
      description: It is what the path asks for
      content: &status_content
        application/json:
          schema: {$ref: '#/components/schemas/Status'}
    DoesNotFit:
      description: It is not
      content: *status_content
    Config:
      description: The dynamic configuration
      content:
        application/json:
          schema: {type: object}
    NoStore: {description: 'The store does not answer'}
    BadBody: {description: 'The body is no JSON object, and the answer says where it is broken; or a value in it makes no sense'}
    NoPassword:
      description: The password is missing or wrong
      headers:
        WWW-Authenticate: {schema: {type: string}}
    NotAllowed: {description: 'Not from this address, or not without a client certificate'}
    SlowBody: {description: 'The body did not arrive in time'}
    NoLength: {description: 'Content-Length is missing'}
    LargeBody: {description: 'The body is larger than 4 MiB'}
  schemas:
    Status:
      type: object
      required: [state, role, dcs_last_seen, patroni]
      properties:
        state: {type: string, description: '`unknown` while PostgreSQL runs and does not answer'}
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
        guard: {type: string, enum: [idle, armed, broken], description: 'The process that keeps the deadline of the lease'}
        progress:
          type: object
          description: How far a copy, a rewind or a recovery is
          required: [work, bytes]
          properties:
            work: {type: string, enum: [base backup, rewind, recovery]}
            bytes: {type: integer}
            total_bytes: {type: integer, nullable: true}
            percent: {type: integer, nullable: true}
        disk_full: {type: boolean, description: The disk of the data directory or of its WAL takes no more}
        replays_own_wal:
          type: boolean
          description: A standby that was started and has not replayed all that lies on its disk, so that it has more than `xlog` says
        logger_queue_size: {type: integer}
        logger_records_lost: {type: integer}
        newest_timeline:
          type: integer
          description: 'The newest timeline that the data directory knows of, by control data and history files; 0: it is empty'
        timeline_start:
          type: object
          description: The WAL record with which a promotion began the server's timeline, as long as it is in `pg_wal`
          required: [timeline, crc]
          properties:
            timeline: {type: integer}
            crc: {type: integer}
        replication_fault:
          type: string
          enum: [diverged, missing_wal]
          description: Why the standby cannot follow the leader; the health checks for replicas answer 503 meanwhile
        unfenced_primary:
          type: string
          description: The name of a former leader whose agent is gone and whose PostgreSQL this member found writable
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
        scheduled_switchover:
          type: object
          properties:
            at: {type: string}
            from: {type: string}
            to: {type: string}
