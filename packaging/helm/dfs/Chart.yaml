apiVersion: v2
name: dfs
description: Volumes on the distributed file system dfs, and optionally its storage nodes
# scripts/release.sh sets this to the version of dfs.
version: 0.0.0
kubeVersion: ">=1.34.0-0"
