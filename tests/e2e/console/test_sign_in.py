"""Signing in to the console through a real OpenID Connect provider."""

from playwright.sync_api import expect

from e2e.harness.provider import Provider


def test_a_user_signs_in_at_the_provider_until_that_identity_is_revoked(new_cluster, browser):
    cluster = new_cluster(1)
    origin = cluster.nodes[0].http_url
    with Provider(cluster) as provider, browser.new_context() as context:
        provider.trust("--allow", "u1")
        provider.set_account("u1", "ann")
        # The provider's pages would load a font from another site.
        context.route(lambda url: "127.0.0.1" not in url, lambda route: route.abort())
        page = context.new_page()

        page.goto(f"{origin}/?code=foreign&state=foreign")
        expect(page.get_by_text("this tab has not started that sign-in")).to_be_visible()

        page.get_by_role("button", name="Continue with corp").click()
        page.locator("[name=login]").fill("u1")
        page.locator("[name=password]").fill("any")
        page.get_by_role("button", name="Sign-in").click()
        page.get_by_role("button", name="Continue", exact=True).click()
        expect(page.get_by_role("link", name="Buckets")).to_be_visible(timeout=30_000)
        assert "code=" not in page.url
        page.reload()
        expect(page.get_by_text("ann", exact=True).first).to_be_visible()

        (identity,) = cluster.json("identity", "ls")
        assert (identity["user"], identity["device"]) == ("ann", "(console)")
        cluster.dfs("identity", "revoke", "--yes", identity["identity"])
        expect(page.get_by_text("was removed or has expired")).to_be_visible(timeout=30_000)
