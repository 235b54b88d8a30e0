"""Runs the code of docs/guide/use/python.md as it is written there, and checks it against the types."""

import re

import pytest

from e2e.harness import REPOSITORY

from .support import program

pytestmark = pytest.mark.slow

GUIDE = REPOSITORY / "docs/guide/use/python.md"


def code_of(text):
    return "\n".join(re.findall(r"```python\n(.*?)```", text, re.DOTALL))


def test_every_example_of_the_guide_works(new_cluster, tmp_path):
    cluster = new_cluster(1)
    with program(cluster, "-c", code_of(GUIDE.read_text()), cwd=tmp_path) as process:
        assert process.wait(300) == 0
    assert cluster.dfs("cat", "/demo/counter").stdout == b"2"
    assert cluster.dfs("ls", "/demo/daily").stdout.split() == [b"_SUCCESS", b"cities.parquet"]


def test_the_example_of_the_readme_works(new_cluster):
    with program(new_cluster(1), "-c", code_of((REPOSITORY / "README.md").read_text())) as process:
        assert "Oslo" in process.stdout.read()


def test_the_package_and_the_guide_agree_with_the_types(cluster, tmp_path):
    (tmp_path / "guide.py").write_text(code_of(GUIDE.read_text().partition("\n## fsspec")[0]))
    sources = (REPOSITORY / "python/dfs").glob("*.py*")
    with program(cluster, "-m", "mypy", "--strict", "guide.py", *sources, cwd=tmp_path) as process:
        assert process.stdout.read().startswith("Success")
