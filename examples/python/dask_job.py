#!/usr/bin/env python3
"""Adds the column `revenue` to a Parquet data set with `price` and `quantity`, on a Dask cluster.

The job reads a snapshot, so the input may change meanwhile. The workers write to a directory of their own,
which then replaces the output in one step. If the job fails, the output stays as it was.

It needs dfs-client, dask[dataframe,distributed], and an identity on each worker's machine.
"""

import argparse
import contextlib
import uuid
from pathlib import PurePosixPath

import dask.dataframe
import dask.distributed
import dfs


def run(client, source, output):
    name = f"job-{uuid.uuid4().hex}"
    staging = output.with_name(f".{name}")
    with contextlib.ExitStack() as clean_up:
        snapshot = client.create_snapshot(source, name)
        clean_up.callback(client.remove_snapshot, source, name)
        client.mkdir(staging, parents=True)
        clean_up.callback(remove_if_present, client, staging)

        sales = dask.dataframe.read_parquet(f"dfs://{snapshot.snapshot_path}")
        sales["revenue"] = sales["price"] * sales["quantity"]
        sales.to_parquet(f"dfs://{staging}", write_index=False)

        try:
            client.rename(staging, output)
        except FileExistsError:
            client.exchange(staging, output)


def remove_if_present(client, path):
    with contextlib.suppress(FileNotFoundError):
        client.remove(path, recursive=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=PurePosixPath, help="the directory of the input")
    parser.add_argument("output", type=PurePosixPath, help="the directory to create or replace")
    parser.add_argument("--scheduler", help="its address (default: start two local worker processes)")
    args = parser.parse_args()
    local = {} if args.scheduler else {"n_workers": 2, "dashboard_address": None}
    with dask.distributed.Client(args.scheduler, **local):
        run(dfs.connect(), args.source, args.output)


if __name__ == "__main__":
    main()
