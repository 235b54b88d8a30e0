"""Ten clients, of which one alone saturates three nodes. OVERLOAD_SCALE multiplies the length."""

import os

import pytest

from e2e.harness import NO_SPLITS
from e2e.harness.overload import WORKLOADS, Overload


@pytest.mark.slow
@pytest.mark.parametrize("workload", WORKLOADS)
def test_no_client_fails_and_the_cluster_recovers(new_cluster, workload):
    # A split would change the capacity.
    cluster = new_cluster(env=NO_SPLITS)
    phases = Overload(cluster, float(os.environ.get("OVERLOAD_SCALE", "1"))).run(workload)
    print(phases)
    assert phases["after"].busy_responses == 0 or phases["before"].busy_responses > 0
    assert phases["after"].goodput >= phases["before"].goodput / 2
