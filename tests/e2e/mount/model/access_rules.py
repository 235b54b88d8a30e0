"""The reference model of one access decision, from acl(5) and docs/guide/use/bucket-policies.md.

A path is a tuple of names that starts with the bucket. The user None has no key.
"""

import json
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from .tree import ADMIN, READ, SEARCH, STICKY, WRITE, User

POLICY_ACTIONS = {
    "list": "ListBucket",
    "read": "GetObject",
    "read-version": "GetObjectVersion",
    "create": "PutObject",
    "write": "PutObject",
    "delete": "DeleteObject",
    "erase": "DeleteObjectVersion",
}


@dataclass
class Permissions:
    owner: User
    mode: int
    named: dict = field(default_factory=dict)  # Rights by "user:NAME" or "group:NAME".
    mask: int = 0o7  # Applies only with named entries, and is never empty.

    def acl(self):
        """Returns the entries for `dfs acl set`."""

        def letters(rights):
            return "".join(letter if rights & 4 >> at else "-" for at, letter in enumerate("rwx"))

        entries = self.named | {"mask:": self.mask}
        return ",".join(f"{tag}:{letters(rights)}" for tag, rights in entries.items())

    def admit(self, user, wanted):
        if user == ADMIN:
            return True
        if user == self.owner:
            return self.mode >> 6 & wanted == wanted
        entries = [*self.named.items(), (f"group:{self.owner.group}", self.mode >> 3)]
        for tag in [f"user:{user.name}", f"group:{user.group}"]:
            if matching := [rights & self.mask for it, rights in entries if it == tag]:
                return any(rights & wanted == wanted for rights in matching)
        return self.mode & wanted == wanted


@dataclass
class Statement:
    effect: str
    users: list  # Empty: everyone.
    action: str
    pattern: str  # Of keys, or of the prefixes of listings.

    def applies(self, user, action, key):
        named = [self.action, f"{self.action}Version"] if self.effect == "Deny" else [self.action]
        is_for_user = not self.users or user in self.users
        return is_for_user and POLICY_ACTIONS[action] in named and fnmatchcase(key, self.pattern)

    def document(self, bucket):
        principal = {"AWS": [user.name for user in self.users]} if self.users else "*"
        fields = {"Effect": self.effect, "Principal": principal, "Action": f"s3:{self.action}"}
        if self.action == "ListBucket":
            condition = {"StringLike": {"s3:prefix": self.pattern}}
            return fields | {"Resource": f"arn:aws:s3:::{bucket}", "Condition": condition}
        return fields | {"Resource": f"arn:aws:s3:::{bucket}/{self.pattern}"}


@dataclass
class Rules:
    """Those of a versioned bucket whose files have never changed their permissions or their paths."""

    bucket: str
    author: User  # Of the policy.
    statements: list
    entries: dict = field(default_factory=dict)  # `Permissions` by path.

    def policy(self):
        return json.dumps({"Statement": [it.document(self.bucket) for it in self.statements]})

    def verdict(self, user, action, path):
        """Returns whether the action is allowed, and the kind of rule that decides."""
        key = "/".join((*path[1:], "") if action == "list" else path[1:])
        effects = {it.effect for it in self.statements if it.applies(user, action, key)}
        if "Deny" in effects:
            return False, "statement"
        if user and self._permit(user, action, path):
            return True, "permissions"
        if "Allow" in effects and (user or action in ("list", "read", "read-version")):
            return self._permit(self.author, action, path), "author"
        return False, "permissions"

    def _permit(self, user, action, path):
        if user == ADMIN:
            return True
        if not all(self.entries[path[:depth]].admit(user, SEARCH) for depth in range(1, len(path))):
            return False
        entry = self.entries.get(path)
        parent = self.entries.get(path[:-1])
        may_change_names = parent and parent.admit(user, WRITE | SEARCH)
        match action:
            case "list":
                return entry.admit(user, READ) and entry.admit(user, SEARCH)
            case "read":
                return entry.admit(user, READ)
            case "read-version":
                return user == entry.owner or entry.admit(user, READ)
            case "write":
                return entry.admit(user, WRITE)
            case "create":
                return may_change_names
            case "delete":
                return may_change_names and (not parent.mode & STICKY or user in (entry.owner, parent.owner))
            case "erase":
                return user == self.entries[path[:1]].owner or (may_change_names and user == entry.owner)
