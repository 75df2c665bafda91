#!/usr/bin/env bash
# Runs the playbook twice. The second run must change nothing.
set -euo pipefail

export ANSIBLE_NOCOLOR=1 ANSIBLE_PIPELINING=1 ANSIBLE_CALLBACK_RESULT_FORMAT=yaml
play() { ansible-playbook --inventory localhost, "$(dirname "$0")/playbook.yaml" "$@"; }

play
play --diff | tee second.log
grep -q '^localhost .* changed=0 ' second.log || { echo "the second run changed something" >&2; exit 1; }
