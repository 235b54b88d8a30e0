"""Operating a cluster: installation, upgrades, monitoring, certificates and heavy load."""

import pytest

pytest.register_assert_rewrite("e2e.ops.upgraded_buckets")
