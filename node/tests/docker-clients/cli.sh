#!/usr/bin/env bash
# Runs the docker commands that wait for a result, against a lab of two nodes. Continues after a failure.
set -euo pipefail

status=0
fail() { echo "FAILED: $*"; status=1; }

docker() { timeout --foreground 30 docker "$@"; }

# The docker command with these arguments must succeed in time.
check() {
    local code=0
    docker "$@" >output 2>&1 || code=$?
    case $code in
    0) echo "ok: docker $*"; return ;;
    124) fail "docker $* did not end" ;;
    *) fail "docker $* ended with status $code" ;;
    esac
    tail -n 5 output
}

# The docker command with the remaining arguments must print what the first one matches.
prints() {
    local pattern=$1 actual
    shift
    actual=$(docker "$@" 2>&1) || true
    [[ $actual =~ ^$pattern$ ]] || fail "docker $* printed '$actual', expected '$pattern'"
}

replicas() { prints "$2" service ls --filter "name=$1" --format '{{.Replicas}}'; }

# The CLI watches a service for the monitor time after it has converged.
quick=(--update-monitor 1s --rollback-monitor 1s)

check service create --name web --replicas 2 "${quick[@]}" busybox
replicas web 2/2
check service create --name agent --mode global "${quick[@]}" busybox
replicas agent 2/2
check service create --name once --mode replicated-job busybox true
replicas once '.*\(1/1 completed\)'
check service create --name batch --mode replicated-job --replicas 5 --max-concurrent 2 busybox true
replicas batch '.*\(5/5 completed\)'
check service create --name everywhere --mode global-job busybox true
replicas everywhere '.*\(2/2 completed\)'

env='{{.Spec.TaskTemplate.ContainerSpec.Env}}'
check service update --env-add COLOR=blue web
prints '\[COLOR=blue\]' service inspect --format "$env" web
check service rollback web
prints '\[\]' service inspect --format "$env" web
tasks=$(docker service ps --quiet once)
check service update --force once
[ "$(docker service ps --quiet once)" != "$tasks" ] || fail "the job did not run again"
replicas once '.*\(1/1 completed\)'
check service update --force everywhere
check service scale web=4
replicas web 4/4
check service scale web=0
replicas web 0/0

check stack deploy --detach=false --compose-file "$(dirname "$0")/stack.yaml" shop
replicas shop_app 2/2
replicas shop_migrate '.*\(1/1 completed\)'
check stack rm --detach=false shop
prints '' stack ls --format '{{.Name}}'

authority=$(docker swarm ca)
check swarm ca --rotate
[ "$(docker swarm ca)" != "$authority" ] || fail "the root certificate is still the same"

here=(--constraint node.role==manager --restart-condition none "${quick[@]}")

check service create --name stopped "${here[@]}" busybox
container=$(docker ps --quiet --no-trunc --filter label=com.docker.swarm.service.name=stopped)
prints "$container" inspect --format '{{.Status.ContainerStatus.ContainerID}}' "$(docker service ps --quiet stopped)"
check stop "$container"
prints false inspect --format '{{.State.Running}}' "$container"

# The program ends a second after the signal, so that `wait` finds it running.
check service create --name awaited "${here[@]}" busybox sh -c 'trap "sleep 1; exit 7" USR1; sleep 86400 & wait'
container=$(docker ps --quiet --filter label=com.docker.swarm.service.name=awaited)
check kill --signal USR1 "$container"
prints 7 wait "$container"

for _ in {1..20}; do
    prints '.*rswarm run.*' run busybox true
done

# A node without Docker, where `docker` is a link to rswarm. A script stands in for `ssh`.
mkdir -p laptop server
ln -sf "$(command -v rswarm)" server/docker
cat >laptop/ssh <<'END'
#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift 2
exec env -i PATH="$PWD/server" /bin/sh -c "$*"
END
chmod +x laptop/ssh
PATH=$PWD/laptop:$PATH check -H ssh://root@n1 service inspect agent

check system prune --all --force --filter until=24h
replicas agent 2/2

exit "$status"
