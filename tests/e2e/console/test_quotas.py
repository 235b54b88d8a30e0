"""The view of quotas."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow


def test_a_quota_is_listed_and_links_to_its_directory(cluster, console, directory):
    cluster.dfs("quota", "set", directory, "--entries", "4")
    cluster.dfs("mkdir", f"{directory}/a")
    console.go("Quotas")
    row = console.page.get_by_role("row").filter(has=console.page.get_by_text(directory, exact=True))
    expect(row).to_contain_text("1 of 4")
    row.get_by_role("link").click()
    expect(console.page).to_have_url(f"{console.origin}/#/files{directory}")
