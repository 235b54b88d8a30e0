"""Large buckets

Three nodes on loopback. A page of ListObjectsV2 has 1,000 keys and starts at a random one. `dfs mv`
renames the directory that holds all objects, and is timed as a whole process.
"""

import random
from urllib.parse import quote

from bench import create_empty_files, once, seconds_of

PAGE_KEYS = 1000
# The character before the last two digits of a key.
LAYOUTS = {"one directory": "-", "directories of 100": "/"}


def fetch_page(cluster, bucket, after, node=0):
    response = cluster.raw(
        "GET", f"/{bucket}?encoding-type=url&list-type=2&start-after={quote(after, safe='')}", node=node
    )
    assert f"<KeyCount>{PAGE_KEYS}<".encode() in response.body, response.body[:500]


@once
def pages_and_renames(bench):
    cluster = bench.cluster(gateways=True)
    for layout, separator in LAYOUTS.items():
        for count in [bench.scaled(10_000, least=2 * PAGE_KEYS), bench.scaled(500_000, least=3 * PAGE_KEYS)]:
            bucket = cluster.bucket()
            keys = [f"data0/{n // 100:07}{separator}object-{n % 100:02}" for n in range(count)]
            create_empty_files(cluster, (f"/s3/{bucket}/{key}" for key in keys))
            cluster.wait_until_healthy(120)
            row = f"{count:,} objects in {layout}"
            for after in random.choices(keys[:-PAGE_KEYS], k=10 * bench.rounds):
                bench.record(row, 1000 * seconds_of(fetch_page, cluster, bucket, after), "ms", "a page")
            for number in range(10 * bench.rounds):
                paths = [f"/s3/{bucket}/data{n}" for n in (number, number + 1)]
                bench.record(row, 1000 * seconds_of(cluster.dfs, "mv", *paths), "ms", "`dfs mv`")


PARTS = [pages_and_renames]
