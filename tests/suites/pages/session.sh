# Sets up the machine that the documentation assumes, then runs one page's commands. Started by __main__.py.
#
#   session.sh VELODROME COMMANDS
set -euo pipefail

export nodes=/run/nodes binary=/opt/velodrome
mkdir "$nodes"
cp "$1" "$binary"

# A wrapper for the binary. It runs a node in the background, as if in a separate terminal, and first stops any
# earlier node with the same address.
cat >/usr/local/bin/velodrome <<'END'
#!/usr/bin/env bash
set -euo pipefail

stop() {
    local pid=$(<"$1")
    kill "$pid" 2>/dev/null || true
    while [[ -e /proc/$pid ]]; do sleep 0.05; done
    rm "$1"
}

case " $* " in
# These exit with 1 when they recommend a change to the machine.
" tune check "* | " doctor "*) "$binary" "$@" || (($? == 1)); exit ;;
" local "*)
    address=local
    for node in "$nodes"/*.pid; do stop "$node"; done
    ;;
" "[a-z]* | *" --help "* | *" --check-config "*) exec "$binary" "$@" ;;
*) address=$("$binary" --check-config "$@" | awk '$1 == "bind" { print $2 }') ;;
esac
node=$nodes/$address
[[ ! -e $node.pid ]] || stop "$node.pid"
: >"$node.log"
setsid "$binary" "$@" >>"$node.log" 2>&1 &
echo $! >"$node.pid"
until grep -q 'is ready' "$node.log"; do
    [[ -e /proc/$! ]] || { cat "$node.log"; exit 1; }
    sleep 0.05
done
[[ $address != local ]] || cat "$node.log"
END
chmod +x /usr/local/bin/velodrome

# Waits until every node has joined its cluster and is ready.
wait_for_nodes() {
    local node address tries
    for node in "$nodes"/*.pid; do
        address=$(basename "$node" .pid)
        [[ $address != local ]] || continue
        for tries in {1..300}; do
            "$binary" ready --connect "$address:8080" &>/dev/null && continue 2
            sleep 0.1
        done
        cat "$nodes/$address.log"
        return 1
    done
}

# A node that a page kills is not expected to become ready.
kill() {
    builtin kill "$@"
    rm "$(grep -lx "${*: -1}" "$nodes"/*.pid)"
}

hostname reader
for last in {1..9}; do ip address add "10.0.0.$last/32" dev lo; done
redis-server --bind 10.0.0.5 --protected-mode no --save '' --daemonize yes >/dev/null
memcached -u nobody -l 10.0.0.6 -d
# Both detach before they listen.
for _ in {1..300}; do
    ncat -z 10.0.0.5 6379 && ncat -z 10.0.0.6 11211 && break
    sleep 0.1
done
redis-cli -h 10.0.0.5 SET session:1 Ann EX 1000 >/dev/null
printf 'set greeting 0 0 5\r\nhello\r\nquit\r\n' | ncat 10.0.0.6 11211 >/dev/null
# Make error replies fail the page, as connection failures do.
redis-cli() { command redis-cli -e "$@"; }
curl() { command curl --silent --show-error --fail-with-body "$@"; }
mkdir /backup /root/reader
cd /root/reader
velodrome
# Makes redis-cli format replies as it does on a terminal.
export FAKETTY=1
eval "$2"
