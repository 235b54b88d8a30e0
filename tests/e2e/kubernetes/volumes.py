"""Takes a volume through the calls that Kubernetes makes for a pod."""

from .csi import capability


class Staged:
    """A new volume that is attached to a node plugin, and staged there."""

    def __init__(self, controller, node, name="a", size=64 << 20, **access):
        self.controller, self.node, self.capability = controller, node, capability(**access)
        self.id = controller.CreateVolume(
            name=name, capacity_range={"required_bytes": size}, volume_capabilities=[capability()]
        ).volume.volume_id
        self.node_id = node.NodeGetInfo().node_id
        self.path = node.dir / f"staging-{name}"
        self.path.mkdir()
        self.attach()
        self.stage()

    def attach(self):
        self.context = self.controller.ControllerPublishVolume(
            volume_id=self.id, node_id=self.node_id, volume_capability=self.capability
        ).publish_context

    def detach(self):
        self.controller.ControllerUnpublishVolume(volume_id=self.id, node_id=self.node_id)

    def _fields(self):
        return {
            "volume_id": self.id,
            "publish_context": dict(self.context),
            "staging_target_path": str(self.path),
            "volume_capability": self.capability,
        }

    def stage(self, **fields):
        self.node.NodeStageVolume(**self._fields() | fields)

    def publish(self, name, **fields):
        """Returns the target path."""
        self.node.NodePublishVolume(target_path=str(self.node.dir / name), **self._fields() | fields)
        return self.node.dir / name

    def unpublish(self, target):
        self.node.NodeUnpublishVolume(volume_id=self.id, target_path=str(target))

    def unstage(self):
        self.node.NodeUnstageVolume(volume_id=self.id, staging_target_path=str(self.path))
