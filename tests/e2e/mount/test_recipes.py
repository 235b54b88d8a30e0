"""Runs the recipes of docs/guide/use/mount.md as they are written there."""

import os
import re

import pytest

from e2e.harness import REPOSITORY, background, sh

GUIDE = REPOSITORY / "docs/guide/use/mount.md"


@pytest.mark.slow
def test_the_recipes_of_the_guide_work_on_two_machines_at_once(new_cluster, new_mount, tmp_path):
    cluster = new_cluster(nodes=1)
    mounts = [new_mount(cluster=cluster) for _ in range(2)]
    (tmp_path / "dfs").symlink_to(cluster.binary)
    for mount in mounts:
        (mount.home / "dfs").symlink_to(mount.path)

    def follow(recipe, mount):
        return sh(recipe, env=mount.env | {"PATH": f"{tmp_path}:{os.environ['PATH']}"})

    text = GUIDE.read_text().partition("\n## Recipes\n")[2]
    policy, *shared, copy, find = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
    follow(policy, mounts[0])
    for machine in [background(follow, "".join(shared) * 20, mount) for mount in mounts]:
        machine.result()
    follow(copy, mounts[0])

    assert follow(find, mounts[1]) == ""
    results = "cat counter; wc -l <jobs.log; sqlite3 copy.db 'SELECT count(*) FROM jobs'"
    assert sh(results, mounts[1].path).split() == ["40"] * 3
