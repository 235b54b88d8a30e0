"""Runs the recipes of docs/guide/use/s3.md as they are written there."""

import contextlib
import re
import sqlite3
import sys

import pytest

from e2e.harness import REPOSITORY, Shell, duckdb_with_httpfs, keys_of

GUIDE = REPOSITORY / "docs/guide/use/s3.md"


@pytest.mark.slow
def test_every_recipe_of_the_guide_works(cluster, s3, tmp_path):
    shell, key = Shell(cluster, tmp_path), cluster.admin_key
    # Only what the guide's first section exports.
    shell.env = {n: v for n, v in shell.env.items() if not n.startswith(("RCLONE", "RESTIC", "S3"))}
    s3.create_bucket(Bucket="data")
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/file").write_text("content")
    with contextlib.closing(sqlite3.connect(tmp_path / "app.db")) as database:
        database.execute("CREATE TABLE numbers (n)")

    recipes = GUIDE.read_text().partition("\n## Recipes\n")[2]
    for language, code in re.findall(r"```(\w+)\n(.*?)```", recipes, re.DOTALL):
        if language == "sh":
            shell("bash", "-ec", code.replace("litestream replicate", "litestream replicate -once"))
        elif language == "python":
            shell(sys.executable, "-c", code)
        # test_opentofu.py has the recipe in HCL.
        elif language != "hcl":
            code = code.replace("127.0.0.1:7480", cluster.nodes[0].s3_address)
            code = code.replace("DFS…", key.access_key).replace("…", key.secret_key)
            duckdb_with_httpfs().execute(code)

    written = {name.partition("/")[0] for name in keys_of(s3, "data")}
    assert written == set("app arrays cities copy counter delta lance once restic tree".split())
