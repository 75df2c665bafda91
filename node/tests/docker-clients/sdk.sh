#!/usr/bin/env bash
# Runs docker-py's integration tests, which `.ci/jobs/docker-clients` has unpacked into the current directory.
set -euo pipefail

PYTHONPATH=$(dirname "$0")
export PYTHONPATH PYTHONDONTWRITEBYTECODE=1
# The tests read `Spec.Networks` of services, which API 1.44 removed.
export DOCKER_TEST_API_VERSION=1.43

# With --runxfail, a test that docker-py marks as unreliable has to pass like any other.
pytest -p docker_py_exceptions --rootdir tests/integration --runxfail --timeout 90 --quiet --tb short \
    tests/integration/api_{config,image,secret,service,swarm,volume}_test.py \
    tests/integration/models_{images,nodes,services,swarm,volumes}_test.py
