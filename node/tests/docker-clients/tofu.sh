#!/usr/bin/env bash
# Applies main.tf, scales a service and destroys everything. No plan after an `apply` may find a difference.
set -euo pipefail

export TF_IN_AUTOMATION=1 TF_INPUT=0 TF_CLI_ARGS=-no-color
TF_VAR_architecture=$(dpkg --print-architecture)
TF_VAR_image=busybox:latest@$(rswarm image inspect --format '{{.Digest}}' busybox)
export TF_VAR_architecture TF_VAR_image
cp "$(dirname "$0")/main.tf" .

# Applies the configuration with this number of replicas, and prints the ids of the services.
apply() {
    export TF_VAR_replicas=$1
    tofu apply -auto-approve -concise >&2
    tofu plan -detailed-exitcode >&2
    local replicas
    replicas=$(rswarm service ls --filter name=web --format '{{.Replicas}}')
    [[ $replicas == "$1/$1"* ]] || { echo "web has $replicas replicas instead of $1" >&2; exit 1; }
    rswarm service ls --format '{{.Name}} {{.ID}}'
}

tofu init -plugin-dir plugins >/dev/null
apply 2 >before
apply 3 >after
diff before after || { echo "a service was replaced" >&2; exit 1; }

tofu destroy -auto-approve -concise
left=$(for kind in service network secret config volume; do rswarm "$kind" ls --format '{{.Name}}'; done)
if grep -Ex 'minimal|web|backend|password|greeting|data' <<<"$left"; then
    echo "destroy left these behind" >&2
    exit 1
fi
