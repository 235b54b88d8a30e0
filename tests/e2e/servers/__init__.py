"""Tests of Samba and the kernel's NFS server on a mount."""
