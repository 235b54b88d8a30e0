"""`dfs mount`, with system calls and real programs.

A child process closes the descriptors that it inherits, and each such close sends FLUSH, which
commits the file. A test that holds uncommitted writes must therefore start no program. It can look
at the cluster through another mount, `Cluster.api` or `versions`.
"""
