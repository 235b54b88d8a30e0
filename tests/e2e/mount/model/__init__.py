"""The model test: several users run random operations on one tree through every interface.

| module | role |
|---|---|
| `tree` | the reference model: what each operation must return and change |
| `interfaces` | the same operations through the command line, HTTP, S3 and a mount |
| `workload` | chooses the operations and their arguments from a seed |
| `runner` | runs each operation on both, and compares the results and the trees |
| `versioned_tree`, `versioned_runner` | what changes once the bucket has versioning or Object Lock |
| `access_rules`, `access_runner` | a second model and its runner, for policies, ACLs and lifecycle rules |

To add an operation, add a method of its name to `Tree`, to `Workload`, and to each interface that
supports it, and give it a weight in `workload.WEIGHTS`.
"""

from .versioned_runner import VersionedRunner

__all__ = ["VersionedRunner"]
