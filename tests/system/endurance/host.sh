# shellcheck shell=bash
# The commands of the endurance test. They run as root on its hosts, which share /mnt.
# HOST is the target of the event, NUMBER its position in the run, BEGAN its time, and MAJOR the newest PostgreSQL.

STATE=/var/lib/postgresql/patroni
DISK=/var/lib/postgresql
S3=(s3://bucket/prod -o repo1-s3-endpoint=10.0.0.7:9000 -o repo1-s3-uri-style=path -o repo1-storage-ca-file=/mnt/s3.crt)
cd / || exit

ctl() { patronictl --strict "$@"; }
sql() { runuser -u postgres -- psql -XAtq -c "$@"; }
daemon() { setsid "${@:2}" </dev/null >>"/var/log/$1.log" 2>&1 & }
without_prompts() { if [[ $("$@" --help) = *--force* ]]; then "$@" --force; else "$@"; fi; }

# Usage: within SECONDS COMMAND...
within() {
    local end=$((SECONDS + $1))
    until "${@:2}"; do
        [ $SECONDS -lt $end ] || return 1
        sleep 1
    done
}

# Replaces a file with standard input, so that no reader sees a part of it.
replace() { cat >"$1.new" && [ -s "$1.new" ] && mv "$1.new" "$1"; }

# ---- Setting up

install_release() {
    install -m 755 "/mnt/$1"/* /usr/local/bin/
    echo "$1" >"/mnt/release-$HOSTNAME"
}

start_s3() {
    MINIO_ROOT_USER=endurance MINIO_ROOT_PASSWORD=secret-of-the-bucket MINIO_UPDATE=off MINIO_BROWSER=off \
        daemon minio /mnt/minio server --certs-dir /root/certs --address 10.0.0.7:9000 $DISK/s3
    within 60 curl -sf --cacert /mnt/s3.crt https://10.0.0.7:9000/minio/health/cluster
}

create_repository() {
    mkdir -p $DISK/s3/bucket /root/certs
    # Older versions of pgBackRest compare only the DNS names of a certificate.
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=10.0.0.7 \
        -addext subjectAltName=DNS:10.0.0.7,IP:10.0.0.7 -keyout /root/certs/private.key -out /root/certs/public.crt
    install -m 644 /root/certs/public.crt /mnt/s3.crt
    printf 'repo1-s3-key=endurance\nrepo1-s3-key-secret=secret-of-the-bucket\n' >/mnt/keys
    printf '%s\n' secret-of-the-bucket secret-of-the-app 'PRIVATE KEY' 'SCRAM-SHA-256$' >/mnt/secrets
    start_s3
}

enable_backups() {
    ctl backup enable --repo "${S3[@]}" --secrets-file /mnt/keys >/tmp/enable
    { cat /mnt/keys && grep -oP 'repo1-cipher-pass=\S+' /tmp/enable; } >/mnt/keys-first
    install -d -o postgres /mnt/offsite
    ctl backup enable --name offsite --repo /mnt/offsite | grep -oP 'repo1-cipher-pass=\S+' >/mnt/keys-offsite
    sed -n 's/^repo1-cipher-pass=//p' /mnt/keys-* >>/mnt/secrets
}

create_database() {
    # The password is secret-of-the-app. With the default 4096 iterations, hashing takes much of the clients' CPU time.
    local verifier="SCRAM-SHA-256\$1:ZW5kdXJhbmNl\$lGEdy6TCFKg2rjCB5EUwQMmKtRsM4pdBoxWhPQCZ070=:xt/m1+pScp4f+MkgNlvYlq8Pif6c/eUenYYwESyWCEc="
    # An upgrade begins again at timeline 1, so the number of a timeline includes the major version.
    sql "CREATE ROLE app LOGIN PASSWORD '$verifier';
        CREATE TABLE inserts (client int, number bigint, PRIMARY KEY (client, number));
        CREATE TABLE probes (LIKE inserts);
        GRANT ALL ON inserts, probes TO app;
        CREATE FUNCTION server() RETURNS text SECURITY DEFINER LANGUAGE sql AS \$\$
            SELECT concat_ws(' ', substr(pg_read_file('/proc/sys/kernel/hostname', 0, 3), 3),
                current_setting('server_version_num')::int / 10000 * 10000
                + ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::int) \$\$;
        CREATE FUNCTION add_row(int, bigint) RETURNS text LANGUAGE sql AS 'INSERT INTO inserts VALUES (\$1, \$2) RETURNING server()';
        CREATE FUNCTION probe(int, bigint) RETURNS text LANGUAGE plpgsql AS 'BEGIN
            IF pg_is_in_recovery() THEN RETURN NULL; END IF; INSERT INTO probes VALUES (\$1, \$2); RETURN server(); END'"
    set_pg_hba 0
}

# The shipped rules without their delays, and with ranges so short that an alert ends soon after its cause.
start_prometheus() {
    sed -E '/^ +for:/d; s/\[[0-9]+m(:[0-9]+s)\]/[20s:2s]/g; s/\[[0-9]+m\]/[20s]/g' /root/deploy/prometheus/patroni.rules.yml >/root/rules.yml
    cat >/root/prometheus.yml <<EOF
global: {scrape_interval: 3s, evaluation_interval: 3s}
rule_files: [rules.yml]
scrape_configs:
  - {job_name: patroni, scheme: https, tls_config: {ca_file: /mnt/ca.crt}, file_sd_configs: [{files: [/mnt/targets.yml]}]}
EOF
    daemon prometheus prometheus --config.file /root/prometheus.yml --storage.tsdb.path /tmp/prometheus
}

# It is given one member, and is never touched again.
start_connect() {
    # The mark lets `stray` tell its connections from the other clients'.
    nft 'table ip mark_connect { chain out { type filter hook output priority 0; meta skuid nobody ip dscp set cs1; }; }'
    daemon connect runuser -u nobody -- /mnt/current/patroni connect 10.0.0.1 --ca-file /mnt/ca.crt --state-dir /tmp/connect \
        --http 5002
    within 30 grep -q 'for the primary: ' /var/log/connect.log
    sed -n 's/^Connection string for the primary: //p' /var/log/connect.log | replace /mnt/uri-connect
}

application() { daemon application /usr/bin/python3 /mnt/application.py "$@"; }
new_token() { ctl token create --ttl 1d | awk 'END { print $NF }' | replace /mnt/token; }
servers() { ctl member -f tsv | awk -v port="$1" '$3 == "server" { print $2 ":" port }' | paste -sd,; }

# Gives the application and Prometheus what an operator has to give them after a change.
publish() {
    replace /mnt/ca.crt <$STATE/ca.crt
    ctl dsn --uri | replace /mnt/uri-proxy
    # Version 0.2.0 prints no direct string.
    { ctl dsn --uri --direct || sed -E "s|//[^/]+|//$(servers 5432)|; s/connect_timeout=[0-9]+/connect_timeout=3/" /mnt/uri-proxy; } |
        replace /mnt/uri-direct
    if grep -q session_listen /etc/patroni/patroni.yml; then ctl dsn --sessions | replace /mnt/uri-sessions; fi
    echo "- targets: ['$(servers 8008 | sed "s/,/','/g")']" | replace /mnt/targets.yml
    { grep -oP "password: '?\K[^']+" $STATE/settings.yml && cut -d. -f2 /mnt/token; } >>/mnt/secrets
}

# ---- The subscriber, on the application's host

create_publication() {
    sql 'ALTER ROLE app REPLICATION; CREATE TABLE marks (number int); GRANT SELECT ON marks TO app;
        CREATE TABLE batches (client int, number bigint); GRANT ALL ON batches TO app;
        CREATE PUBLICATION everything FOR TABLE inserts, batches, marks'
    ctl edit-config --force -p wal_level=logical
    ctl restart prod --rolling --force
}

subscriber_sql() { sql "$1" -h $DISK/subscriber "${@:2}"; }
source_uri() { echo "$(cat /mnt/uri-direct)&user=app&password=secret-of-the-app&sslrootcert=/mnt/ca.crt"; }
has_failover_slots() { [ "$MAJOR" -ge 17 ] && [ ! -e /mnt/old-major ]; }

start_subscriber() {
    local bin=/usr/lib/postgresql/$MAJOR/bin
    runuser -u postgres -- "$bin/initdb" --no-sync -D $DISK/subscriber
    runuser -u postgres -- setsid "$bin/pg_ctl" -D $DISK/subscriber -l $DISK/subscriber.log -o "-k $DISK/subscriber -h ''" start
    # A row that the cluster has lost can be written again.
    subscriber_sql 'CREATE TABLE inserts (client int, number bigint); CREATE TABLE batches (LIKE inserts);
        CREATE TABLE marks (number int)'
}

unsubscribe() {
    [ -n "$(subscriber_sql 'SELECT subname FROM pg_subscription')" ] || return 0
    subscriber_sql 'ALTER SUBSCRIPTION sub DISABLE' -c 'ALTER SUBSCRIPTION sub SET (slot_name = NONE)' \
        -c 'DROP SUBSCRIPTION sub' -c 'TRUNCATE inserts, batches'
}

drop_slot() {
    ctl edit-config --force -s slots.sub=null
    within 30 sql "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'sub'"
}

subscribe() {
    local options=
    if has_failover_slots; then options='WITH (failover)'; fi
    subscriber_sql "CREATE SUBSCRIPTION sub CONNECTION '$(source_uri)' PUBLICATION everything $options"
}

declare_slot() { ctl edit-config --force -s slots.sub.database=postgres -s slots.sub.plugin=pgoutput; }
has_copies() { [[ $(patronictl doctor) != *'would not survive'* ]]; }
await_copies() { sleep 5 && within 240 has_copies; }
disable_subscription() { subscriber_sql 'ALTER SUBSCRIPTION sub DISABLE'; }

# Decoding then needs the files that describe the rewritten catalog.
migrate() {
    sql 'ALTER TABLE batches SET (fillfactor = 90)' -c 'INSERT INTO batches VALUES (-1, txid_current())' \
        -c 'ALTER TABLE batches RESET (fillfactor)' -c 'VACUUM FULL pg_class' -c CHECKPOINT
}

mark_for_subscriber() {
    rows >/mnt/published-inserts
    sql 'TABLE batches' >/mnt/published-batches
    sql "INSERT INTO marks VALUES ($NUMBER)"
}

has_mark() { [ -n "$(subscriber_sql "SELECT 1 FROM marks WHERE number = $NUMBER")" ]; }
lacked_in() { subscriber_sql "TABLE $1" | sort | comm -13 - <(sort "/mnt/published-$1"); }
lacked_rows() { lacked_in inserts && lacked_in batches; }
has_all_rows() { [ -z "$(lacked_rows)" ]; }

# Only a failover slot keeps the subscriber from getting ahead of the standbys, and from skipping rows after a failover.
compare_subscriber() {
    subscriber_sql "ALTER SUBSCRIPTION sub CONNECTION '$(source_uri)'" -c 'ALTER SUBSCRIPTION sub ENABLE'
    within 150 has_mark || { tail -n 5 $DISK/subscriber.log && false; }
    if $1 && ! has_failover_slots; then
        for table in inserts batches; do lacked_in $table | subscriber_sql "COPY $table FROM STDIN (DELIMITER '|')"; done
    fi
    within 20 has_all_rows || { echo "the subscriber lacks $(lacked_rows | wc -l) rows" && false; }
}

# ---- Commands

# Each numbered variant admits the application at 10.0.0.9, and rejects 10.0.0.8.
set_pg_hba() {
    local peer='local all all peer' others='hostssl all all all scram-sha-256' reject='host all all 10.0.0.8/32 reject'
    local listed='hostssl all all 10.0.0.0/29 scram-sha-256, hostssl all all 10.0.0.9/32 scram-sha-256'
    local variants=("$peer, $reject, $others" "$peer, $listed" "$listed, host all all all reject") rules
    case $1 in
    open) rules="$peer, $others" ;;
    members) rules="$peer, $(servers 32 | sed -E 's|([0-9.]+):32|hostssl all all \1/32 scram-sha-256|g'), host all all all reject" ;;
    *) rules=${variants[$1 % ${#variants[@]}]} ;;
    esac
    patronictl edit-config --force --set "postgresql.pg_hba=[$rules]" && sleep 4
}

# A cluster from version 0.2.0 refuses the change, because its proxy would admit every client.
shut_out() {
    if set_pg_hba members; then sleep 6; fi
    set_pg_hba 0
}

rolling_restart() {
    ctl edit-config --force -p max_locks_per_transaction=$((70 + NUMBER % 3))
    ctl restart prod --rolling --force
}

has_four_hosts() { [ "$(ctl member -f tsv | grep -c ^db)" = 4 ]; }
remove() { if has_four_hosts; then ctl member remove "$HOST" --force; fi && touch "/mnt/removed-$HOST"; }

# The host loses the cluster and its repository, runs the given command, and keeps running. Of the application's clients,
# only `patroni connect` can still reach its server: a fixed list of hosts cannot tell a clone from the primary.
stray() {
    cut_off 10.0.0.1-10.0.0.7
    # A restore_command that waits for the repository would keep the server from starting.
    mount --bind /bin/false "$(command -v pgbackrest)"
    nft 'table ip stray { chain in { type filter hook input priority 0;
        ip saddr 10.0.0.9 ip dscp != cs1 tcp dport != 8008 reject with tcp reset; }; }'
    "$@"
    sleep 3
    row_count | replace "/mnt/stray-$HOSTNAME"
}

row_count() { sql 'SELECT count(*) FROM inserts'; }
stray_host() { find /mnt -maxdepth 1 -name 'stray-*' | cut -d- -f2; }
remove_stray() { HOST=$(stray_host) && remove; }
has_no_new_rows() { [ "$(row_count)" = "$(cat "/mnt/stray-$HOSTNAME")" ] || { echo "$HOSTNAME has got rows" && false; }; }

has_no_readers() {
    local standbys
    standbys=$(curl -s 127.0.0.1:5002/health)
    [[ $standbys = *standbys* && $standbys != *"$(stray_host)"* ]] || { echo "patroni connect uses $standbys" && false; }
}

join_again() {
    local has_strayed=false
    if [ -e "/mnt/stray-$HOST" ]; then
        has_strayed=true
        shut_down
        umount "$(command -v pgbackrest)"
        nft delete table ip stray && reconnect && rm "/mnt/stray-$HOST"
    fi
    if [ -e "/mnt/removed-$HOST" ]; then
        patroni leave --force
        rm -rf "/mnt/removed-$HOST" $DISK/*.left-* $DISK/prod/*.left-*
    fi
    join_cluster "10.0.0.${PRIMARY#db}"
    if $has_strayed; then
        ctl rotate passwords --force && ctl rotate certificates --authority --force && new_token
        ctl backup enable --keep-secrets && ctl backup enable --keep-secrets --name offsite
    fi
}

join_cluster() {
    if [ -e /mnt/old-major ] && [ $# = 1 ]; then set -- "$1" --bin-dir "$(cat /mnt/old-major)"; fi
    patroni join "$1" "$(cat /mnt/token)" "${@:2}"
}

has_leader() { ctl list -f tsv | grep -P '\tLeader\trunning'; }

# A primary that was stopped during the maintenance stays stopped.
resume() {
    within 15 has_leader || true
    within 30 ctl resume
}

restore() {
    sleep 2
    ctl restore --to "$BEGAN" --force
    sleep 3
    ctl restore "$1" --force
}

is_old_major() { [ -e /mnt/old-major ]; }
# An only standby is not kept on the old version.
can_roll_back() { is_old_major && [[ $(servers 0) = *,*,* ]]; }

upgrade() {
    ctl upgrade --to "$MAJOR" --force
    sleep 3
    ctl upgrade "$1" --force
    [ "$1" = --rollback ] || rm /mnt/old-major
}

is_old_agent() { grep -qx previous "/mnt/release-$HOST"; }

upgrade_agent() {
    install_release current
    # A witness has no PostgreSQL to keep running.
    if [ ! -e $DISK/prod ]; then systemctl restart patroni && return; fi
    # What doctor advises for a unit of version 0.5.0.
    mkdir -p /etc/systemd/system/patroni.service.d
    printf '[Unit]\nRequiresMountsFor=%s\n' $DISK/prod/data >/etc/systemd/system/patroni.service.d/override.conf
    ctl pause --wait
    systemctl restart patroni
    within 30 patroni health /etc/patroni/patroni.yml
    resume
}

# ---- Faults

shut_down() {
    systemctl stop patroni
    if [ -e /run/patroni-vip.pid ]; then systemctl stop patroni-vip; fi
}

# The process may be gone only if a command overlaps the fault, or if it was killed while it was frozen.
signal() { pkill "-$1" -F "$2" || [ "$1" = CONT ] || [ -n "$OVERLAPS" ]; }
signal_agent() { signal "$1" /run/patroni.pid; }
signal_postmaster() { signal "$1" $DISK/prod/data/postmaster.pid; }

# Leaves the marker of an unfinished pg_rewind. Only doctor's advice repairs this, which takes too long to draw it.
interrupt_rewind() { runuser -u postgres -- mkfifo $DISK/prod/data/patroni.rewinding && signal_postmaster INT; }

cut_off() {
    nft "table ip cut { chain in { type filter hook input priority 0; iif eth0 ip saddr $1 drop; };
        chain out { type filter hook output priority 0; oif eth0 ip daddr $1 drop; }; }"
}
reconnect() { nft delete table ip cut; }

slow_disk() {
    daemon strace strace -f -qq -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=1s -p "$(pgrep -d, -u postgres)"
    within 10 grep -q '^TracerPid:.[1-9]' "/proc/$(cat /run/patroni.pid)/status" || [ -n "$OVERLAPS" ]
}

# Drops the packets of this host's replication connections for some seconds. The proxies use the same server port.
stall_link() {
    local pid ports
    ports=$(for pid in $(pgrep -u postgres -f 'walsender|walreceiver'); do ss -Htnp | grep "pid=$pid," || true; done |
        awk '{ sub(/.*:/, "", $4); sub(/.*:/, "", $5); print $5 " . " $4 }' | paste -sd,)
    nft "table ip cut { set ports { type inet_service . inet_service; timeout $1s; ${ports:+elements = { $ports \};} };
        chain in { type filter hook input priority 0; tcp sport . tcp dport @ports drop; }; }"
    [ -n "$ports$OVERLAPS" ]
}

# For some seconds, each read of the startup process takes three.
slow_replay() {
    local pid
    pid=$(pgrep -u postgres -f 'postgres: .*startup') || [ -n "$OVERLAPS" ]
    daemon strace timeout -s KILL "$1" strace -qq -o /dev/null -e trace=pread64 -e inject=pread64:delay_exit=3s -p "$pid"
    [ -n "$OVERLAPS" ] || within 10 grep -q '^TracerPid:.[1-9]' "/proc/$pid/status"
}

# Shrinking the file system takes no memory. The file uses up the rest.
fill_disk() {
    df --output=size $DISK | tail -1 >/run/disk-size
    mount -o "remount,size=$(($(df --output=used $DISK | tail -1) + 65536))k" $DISK
    cat /dev/zero >$DISK/filler || true
}

free_disk() {
    rm $DISK/filler
    mount -o "remount,size=$(($(cat /run/disk-size)))k" $DISK
}

use_up_connections() { application hoard; }
free_connections() { pkill -f 'application.py hoard'; }

promote_unnoticed() {
    signal_agent STOP
    pkill -STOP -f guard || true
    sql 'SELECT pg_promote()'
}

# ---- Observations

switch_wal() { sql 'SELECT pg_walfile_name(pg_switch_wal())'; }
alerts() { curl -sSf http://127.0.0.1:9090/api/v1/alerts; }
rows() { sql 'TABLE inserts'; }

# On a host outside the cluster, with only this repository.
restored_rows() {
    local source=(/mnt/offsite)
    [ "$1" = offsite ] || source=("${S3[@]}")
    if is_old_major; then source+=(--bin-dir "$(cat /mnt/old-major)"); fi
    patroni init --name restored --from-backup "${source[@]}" --secrets-file "/mnt/keys-$1" >/tmp/init 2>&1 ||
        { cat /tmp/init && false; }
    rows
    patroni leave --force >/dev/null
    rm -rf $DISK/*.left-* $DISK/restored /etc/patroni/*.left-*
}

# The memory in kB and the file descriptors of the agent's processes, and the size in kB and the number of its files.
usage() {
    local pid memory=0 descriptors=0
    for pid in $(pgrep -u postgres 'patroni|pg-proxy'); do
        memory=$((memory + $(awk '/^RssAnon/ { print $2 }' "/proc/$pid/status") + 0))
        descriptors=$((descriptors + $(find "/proc/$pid/fd" | wc -l)))
    done
    [ $memory -gt 0 ] || return
    echo $memory $descriptors "$(du -sk $STATE | cut -f1)" "$(find $STATE $DISK/prod /tmp -path $DISK/prod/data -prune -o -print | wc -l)"
} 2>/dev/null
