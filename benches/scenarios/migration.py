"""Importing a bucket

One MinIO and three dfs nodes on loopback. The bucket has 5,000 objects with the sizes of a source tree, and
one of 1 GiB in parts of 16 MiB. rclone copies it to the S3 gateway with its metadata, 32 transfers and
`--checksum`, which saves a request for each object. Each program gets a new cluster.
"""

import os

from bench import seconds_of, source_tree_sizes, write_tree
from e2e.harness import MIB, Cluster, Shell, keys_of, provide, run, stores, write_random
from peers.system import RCLONE

RCLONE_SYNC = "rclone sync --metadata --checksum --fast-list --transfers 32 --checkers 32 --s3-chunk-size 16M"


def import_from_minio(bench):
    provide("need_conda", RCLONE)
    source = bench.enter_context(stores.minio(bench.disk, "bench"))
    remote = {
        "RCLONE_CONFIG_OLD_TYPE": "s3",
        "RCLONE_CONFIG_OLD_PROVIDER": "Minio",
        "RCLONE_CONFIG_OLD_ENDPOINT": source["AWS_ENDPOINT_URL"],
        "RCLONE_CONFIG_OLD_ACCESS_KEY_ID": source["AWS_ACCESS_KEY_ID"],
        "RCLONE_CONFIG_OLD_SECRET_ACCESS_KEY": source["AWS_SECRET_ACCESS_KEY"],
    }
    count = bench.scaled(5000)
    tree = write_tree(bench.memory / "tree", source_tree_sizes(count, seed=1))
    write_random(tree / "large", bench.scaled(1024) * MIB)
    run(*RCLONE_SYNC.split(), tree, "old:bench", env=remote)
    # Both programs find the same caches.
    run("rclone", "cat", "--discard", "old:bench", env=remote)

    def with_dfs(cluster, bucket):
        run(*cluster.command("sync", "s3://bench", f"dfs:/s3/{bucket}"), env=cluster.env | source)

    def with_rclone(cluster, bucket):
        env = Shell(cluster, bench.disk).env | remote
        del env["AWS_ENDPOINT_URL"]
        run(*RCLONE_SYNC.split(), "old:bench", f"dfs:{bucket}", env=env)

    for column, copy in {"`dfs sync`": with_dfs, "rclone": with_rclone}.items():
        with Cluster(bench.binary) as cluster:
            cluster.start()
            bucket = cluster.bucket()
            os.sync()
            for row in ["import", "again, without changes"]:
                bench.record(row, seconds_of(copy, cluster, bucket), "s", column)
                assert len(keys_of(cluster.s3(), bucket)) == count + 1


PARTS = [import_from_minio]
