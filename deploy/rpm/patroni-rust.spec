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

%post
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
if systemctl is-active patroni >/dev/null; then
    echo 'patroni.service still runs the previous version. Run `patronictl pause`, `systemctl restart patroni` and `patronictl resume`.'
fi

%preun
# The argument is the number of versions that remain, so it is 1 in an upgrade.
[ "$1" = 0 ] && [ -d /run/systemd/system ] || exit 0
for unit in patroni-vip patroni; do
    systemctl stop $unit
    systemctl disable $unit
done
systemctl stop 'patroni@*'

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%files -f %{agent_files}
%dir /etc/patroni
%dir /usr/share/doc/patroni
