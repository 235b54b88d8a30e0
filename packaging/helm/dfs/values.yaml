# docs/guide/operate/kubernetes.md explains how to install this chart.

# The container image of dfs, with its tag. Required: none is published, so build one with
# scripts/container.sh and push it to your registry.
image: ""
imagePullPolicy: IfNotPresent
# Names of Secrets.
imagePullSecrets: []

# The name of the CSI driver. Each release in a Kubernetes cluster needs its own.
driverName: csi.dfs.io

# The Secret that has a join secret of the dfs cluster, at least 32 random characters, under the key
# `join-secret`. The controller logs in with it, and the nodes of this chart form their cluster with it.
joinSecret: dfs-join-secret

# The controller plugin creates volumes, and issues the certificates with which hosts mount them.
controller:
  # The dfs administrator as whom it logs in. Removing that user detaches all volumes.
  user: kubernetes
  # Addresses of some dfs nodes. Empty: the nodes of this chart.
  cluster: []
  # The dfs directory in which volumes are created.
  root: /volumes
  # dfs directories at or below which a PersistentVolume may name an existing directory.
  static: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []

# The node plugin runs on each host, and starts the mounts there.
plugin:
  kubeletDir: /var/lib/kubelet
  # A TCP port on each host's loopback address, for the liveness probe. Each release needs its own.
  healthPort: 7489
  # The mounts run outside the pod, and do not count against these.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  nodeSelector: {}
  tolerations:
    - operator: Exists

storageClass:
  enabled: true
  name: dfs
  isDefault: false
  reclaimPolicy: Delete
  # Any of mode, uid, gid, redundancy and compression, as strings.
  parameters: {}
  mountOptions: []

# Needs the snapshot controller and its CRDs, which this chart does not install.
snapshots:
  enabled: false
  className: dfs
  deletionPolicy: Delete

# The storage nodes. Without them, the driver uses a dfs cluster that runs elsewhere.
nodes:
  enabled: false
  # Drain and remove a node in dfs before you lower this.
  replicas: 3
  # Each node takes a host of its own, and uses its address. `false` is only for a trial with fewer hosts:
  # dfs then takes each pod for a host, and a node's address changes with its pod.
  hostNetwork: true
  # The claim of each node. Prefer local disks, because dfs replicates the data itself.
  storage:
    # Empty: the default class.
    className: ""
    size: 100Gi
  # Further settings as variables, such as `{name: DFS_MEMORY, value: 4GiB}`.
  env: []
  # How long a restarted node must be ready before an upgrade restarts the next one.
  minReadySeconds: 30
  resources:
    requests: {cpu: 500m, memory: 1536Mi}
  nodeSelector: {}
  tolerations: []

# The standard containers of the Kubernetes CSI project.
sidecars:
  images:
    attacher: registry.k8s.io/sig-storage/csi-attacher:v4.13.0
    livenessProbe: registry.k8s.io/sig-storage/livenessprobe:v2.20.0
    provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.0
    registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.0
    resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.0
    snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.0
  resources:
    requests: {cpu: 10m, memory: 32Mi}
