"""Operating a cluster: installation, upgrades, monitoring, certificates and heavy load."""
