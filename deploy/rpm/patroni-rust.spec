# scripts/dist defines the macros that begin with agent_. The programs are already stripped.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

# Under the name patroni, dnf would replace it with a later Python Patroni from the PostgreSQL repository.
Name: patroni-rust
Version: %{agent_version}
Release: 1
Summary: High-availability agent for PostgreSQL: Patroni, written in Rust
License: MIT
Conflicts: patroni

%description
An agent runs next to each PostgreSQL server. The agents elect a leader through
a DCS, fail over, switch over, and rewind former primaries. This independent
implementation uses Patroni's configuration, DCS keys and REST API.

%install
mkdir -p %{buildroot}/etc/patroni
cp -a %{agent_root}/. %{buildroot}/

%pre
# Python Patroni's package stops and disables patroni.service when it is removed, which is later in the same transaction.
rm -f /run/patroni-rust.state
[ "$1" = 1 ] && [ -d /run/systemd/system ] || exit 0
{ systemctl is-enabled patroni; systemctl is-active patroni; } >/run/patroni-rust.state 2>/dev/null || :

%post
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%posttrans
[ -d /run/systemd/system ] || exit 0
if grep -qsx enabled /run/patroni-rust.state; then systemctl enable patroni; fi
for unit in $(systemctl list-units --plain --no-legend --state=active 'patroni-connect*.service' | cut -d' ' -f1); do
    systemctl reload $unit
done
if systemctl is-active patroni >/dev/null; then
    echo 'patroni.service still runs the previous version. Run `patronictl pause`, `systemctl restart patroni` and `patronictl resume`.'
elif grep -qsx active /run/patroni-rust.state; then
    systemctl start --no-block patroni
fi
rm -f /run/patroni-rust.state

%preun
# The argument is the number of versions that remain, so it is 1 in an upgrade.
[ "$1" = 0 ] && [ -d /run/systemd/system ] || exit 0
for unit in patroni-vip patroni; do
    systemctl stop $unit
    systemctl disable $unit
done
systemctl stop 'patroni@*'
systemctl stop 'patroni-connect*'

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%files -f %{agent_files}
%dir /etc/patroni
%dir /usr/share/doc/patroni
