"""A pytest plugin that deselects the tests in docker-py-exceptions.txt and turns every skip into a failure."""

from pathlib import Path

import pytest

EXCEPTIONS = Path(__file__).with_name("docker-py-exceptions.txt")


def pytest_collection_modifyitems(config, items):
    listed = set()
    for line in EXCEPTIONS.read_text().splitlines():
        if line and not line.startswith("#"):
            test, _, reason = line.partition(" ")
            if not reason.strip():
                raise pytest.UsageError(f"{EXCEPTIONS.name} gives no reason for {test}")
            listed.add(test)
    if unknown := listed - {item.nodeid for item in items}:
        raise pytest.UsageError(f"{EXCEPTIONS.name} lists tests that do not exist: {sorted(unknown)}")
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in listed])
    items[:] = [item for item in items if item.nodeid not in listed]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return fail_if_skipped((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return fail_if_skipped((yield))


def fail_if_skipped(report):
    if report.skipped:
        report.outcome = "failed"
        report.longrepr = f"skipped, but not listed in {EXCEPTIONS.name}: {report.longrepr}"
    return report
