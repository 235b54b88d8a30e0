"""The S3 gateway, and what both gateways share."""
