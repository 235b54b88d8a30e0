"""A remote path may be a dfs URL, and no URL is a local path."""

import dfs
import pytest


@pytest.mark.parametrize("scheme", ["dfs:", "dfs://"])
def test_a_remote_path_may_be_a_url(client, fs, d, scheme):
    url = scheme + d
    with client.open(f"{url}/a/f", "wb", parents=True) as file:
        file.write(b"data")
    assert file.path == f"{d}/a/f"
    client.copy_tree(f"{url}/a", f"{url}/b")
    with client.lock(f"{url}/g") as lock, lock.client.batch() as batch:
        batch.rename(f"{url}/b/f", f"{url}/g")
    assert [it.path for it in client.ls(url)] == fs.ls(url, detail=False) == [f"{d}/{it}" for it in "abg"]
    assert client.read(f"{url}/g") == fs.cat(f"{url}/g") == b"data"


@pytest.mark.parametrize("url", ["dfs://host/a", "s3://bucket/a"])
def test_no_other_url_is_a_remote_path(client, fs, url):
    for call in [client.exists, client.mkdir, fs.exists, fs.touch]:
        with pytest.raises(dfs.UsageError, match="URL"):
            call(url)


@pytest.mark.parametrize("url", ["dfs:/a", "s3://bucket/a"])
def test_a_url_is_never_a_local_path(client, fs, d, url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    client.write(f"{d}/f", b"data")
    for download in [client.download, fs.get, fs.get_file]:
        with pytest.raises(dfs.UsageError, match=f"write ./{url}"):
            download(f"{d}/f", url)
    for upload in [client.upload, client.upload_tree, fs.put, fs.put_file]:
        with pytest.raises(dfs.UsageError, match=f"write ./{url}"):
            upload(url, f"{d}/g")
    assert not any(tmp_path.iterdir())
    fs.get(f"{d}/f", f"./{url}")
    assert (tmp_path / url).read_bytes() == b"data"
