# shellcheck shell=sh
# Usage: hook.sh PART [SOURCE TARGET]. Every command of patroni.yml; `archive` and `restore` are cp.
# `stall` in testbed.sh writes the files that delay it.
home=${0%/*}

hold() {
    [ -e "$home/stall-$1" ] || return 0
    read -r how <"$home/stall-$1"
    : >"$home/reached-$1"
    case $how in
    fail) exit 1 ;;
    once) rm "$home/stall-$1" && sleep 3600 ;;
    # Unlike a loop, this does no I/O that an agent could take for progress.
    wait) flock --shared "$home/stall-$1" true ;;
    *) sleep "$how" ;;
    esac
}

hold "$1"
case $1 in
archive)
    if [ -e "$home/stall-copy" ]; then head -c 300000 "$2" >"$3" && hold copy; fi
    exec cp "$2" "$3"
    ;;
restore)
    [ -e "$2" ] || exit 1
    hold fetch
    hold "${2##*/}"
    exec cp "$2" "$3"
    ;;
esac
