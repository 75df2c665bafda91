# shellcheck shell=bash
# Runs before each script: gives it a namespace of its own, and shorthands. A script prints only what it wants compared.
set -euo pipefail
export KUBECONFIG=$HOME/kubeconfig
[ -s "$SHARED_KUBECONFIG" ]
cp "$SHARED_KUBECONFIG" "$KUBECONFIG"

# kubectl, without what it says about its work.
k() { kubectl "$@" >/dev/null; }
apply() { k apply -f - "$@"; }

# Prints a JSONPath of an object or a list: `get OBJECT PATH [OPTION...]`.
get() { kubectl get "$1" -o "jsonpath=$2{'\n'}" "${@:3}"; }

# Repeats a command until it succeeds.
eventually() {
    local end=$((SECONDS + 100))
    until "$@" &>/dev/null; do
        [ $SECONDS -lt $end ] || { echo "timed out: $*"; return 1; }
        sleep .5
    done
}

# Waits until a JSONPath matches a pattern: `await OBJECT PATH PATTERN [OPTION...]`.
has() { [[ $(get "$1" "$2" "${@:4}") =~ ^($3)$ ]]; }
await() { eventually has "$@" || { get "$1" "$2" "${@:4}"; return 1; }; }

status_of() { if "$@" &>/dev/null; then echo succeeded; else echo "failed with $?"; fi; }
is_gone() { ! kubectl get "$1"; }
rolled_out() { k rollout status "$1" --timeout 100s; }
ready() { k wait --for condition=Ready "pod/$1" --timeout 100s; }

# The names of an app's pods that are not being deleted.
pods_of() {
    kubectl get pods -l "app=$1" -o go-template='{{range .items}}{{if not .metadata.deletionTimestamp}}{{println .metadata.name}}{{end}}{{end}}'
}
uids_of() { for pod in $(pods_of "$1"); do get "pod/$pod" '{.metadata.uid}'; done | sort; }

# Runs a command, and says whether the pods of the Deployment or other workload `KIND/NAME` are the same afterward.
effect_on() {
    local before
    before=$(uids_of "${1#*/}")
    "${@:2}"
    rolled_out "$1"
    if [ "$before" = "$(uids_of "${1#*/}")" ]; then echo "same pods"; else echo "other pods"; fi
}

SERVE='trap exit TERM; httpd -f -p 8080 -h /www & wait'
IDLE='trap exit TERM; sleep 999 & wait'

# The fields of a pod's spec: `spec SCRIPT [CONTAINER FIELDS] [POD FIELDS]`.
spec() {
    echo "terminationGracePeriodSeconds: 5, containers: [{name: main, image: 'busybox:1', command: [sh, -c, '${1//\'/\'\'}'], ${2:-}}], ${3:-}"
}

# `pod NAME SPEC`
pod() { apply <<<"#
{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {app: $1}, annotations: {note: hi}}, spec: {$2}}"; }

# Runs a pod to its end, and prints its log. The arguments are those of `spec`.
once() {
    pod once "$(spec "$1" "${2:-}" "restartPolicy: Never, ${3:-}")"
    await pod/once '{.status.phase}' 'Succeeded|Failed'
    kubectl logs once -c main
}

# `workload KIND NAME POD-SPEC [FIELDS]`
workload() { apply <<<"#
{apiVersion: apps/v1, kind: $1, metadata: {name: $2},
 spec: {selector: {matchLabels: {app: $2}}, template: {metadata: {labels: {app: $2}}, spec: {$3}}, ${4:-}}}"; }

# A Deployment `web` that has rolled out: `web [REPLICAS] [CONTAINER FIELDS] [POD FIELDS] [FIELDS]`.
web() {
    workload Deployment web "$(spec "$SERVE" "${2:-}" "${3:-}")" "replicas: ${1:-1}, ${4:-}"
    rolled_out deploy/web
}

# A StatefulSet `db` that has rolled out: `db REPLICAS [FIELDS]`.
db() {
    workload StatefulSet db "$(spec "$IDLE")" "replicas: $1, serviceName: db, ${2:-}" || return
    rolled_out sts/db
}

# `job SCRIPT [FIELDS] [RESTART POLICY] [CONTAINER FIELDS]`
job() { apply <<<"#
{apiVersion: batch/v1, kind: Job, metadata: {name: job},
 spec: {template: {metadata: {labels: {app: job}}, spec: {$(spec "$1" "${4:-}" "restartPolicy: ${3:-Never}")}}, ${2:-}}}"; }
job_ended() { await job/job '{.status.conditions[*].type}' '.*(Complete|Failed).*'; }

# `cron SCHEDULE [FIELDS]`
cron() { apply <<<"#
{apiVersion: batch/v1, kind: CronJob, metadata: {name: cron},
 spec: {schedule: '$1', jobTemplate: {metadata: {labels: {report: daily}}, spec: {template: {spec: {$(spec 'echo ran' '' 'restartPolicy: Never')}}}}, ${2:-}}}"; }

# `object VERSION KIND NAME FIELDS`
object() { apply <<<"#
{apiVersion: $1, kind: $2, metadata: {name: $3}, $4}"; }

k create namespace "$NAMESPACE"
k config set-context --current --namespace "$NAMESPACE"
eventually kubectl get serviceaccount default
trap 'kubectl delete namespace "$NAMESPACE" --wait=false &>/dev/null' EXIT
