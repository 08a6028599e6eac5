# The settings of the chart. docs/manual/kubernetes.md says how to install, scale and upgrade a cluster.

# Required: the image that you built from packaging/Containerfile, with its tag or digest.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# How many pods there are. Each is one node. Before you lower it, run `quorate node remove` for the last pods.
nodes: 3

# Pod NAME-3 is node n3. This gives a pod another id: {"3": n103}.
nodeIds: {}

tls:
  # Without TLS, whoever reaches a pod can read and change everything.
  enabled: true
  # The Secret with authority.pem, secret, and n0.pem, n1.pem and so on, from `quorate cert`. Default: NAME-tls.
  secretName: ""

# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 10Gi
  # Default: the default class of the Kubernetes cluster.
  className: ""

# Keys of docs/reference/configuration.toml, by section: {store: {block_cache: 1 GiB}, bucket: [{name: carts}]}. A
# change restarts the pods, one at a time. The default of cluster.id is NAME.NAMESPACE.
config: {}

# Whether pods must be on different machines and evenly in zones ("required"), or only should ("preferred").
spread:
  machines: required
  zones: preferred

networkPolicy:
  enabled: true
  # Who may use the ports for clients, as the `from` of a NetworkPolicy. Empty: everybody.
  clientsFrom: []
  # Who may read port 9400, which has no TLS and no login. Empty: only the pod's own machine, for the probes.
  metricsFrom: []

backup:
  enabled: false
  schedule: "17 3 * * *"
  # Such as 1min: a Deployment makes a backup this often, in place of the CronJob. Its metrics are on port 9402.
  every: ""
  # Where backups go: either s3://BUCKET/PREFIX, or a PersistentVolumeClaim that exists.
  s3: ""
  claimName: ""
  # After each backup, delete all but so many, and those that they need. 0 deletes none.
  keepLast: 0
  # Or also keep those of this time, such as 90min or 6months, and the last one of each of so many hours and days.
  keepWithin: ""
  keepHourly: 0
  keepDaily: 0
  # A Secret with backup.key, the file of `quorate backup keygen`. Backups are then encrypted.
  identitySecretName: ""
  # Make backups that need no earlier one. Required if a lifecycle rule of the store deletes old files.
  full: false
  # A Secret whose keys become the environment: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT.
  environmentSecretName: ""
  # The Secret with backup.pem, the certificate of a user with the right backup:*. Default: NAME-backup.
  certificateSecretName: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# A node plans with config.node.memory. The default is half of limits.memory, or 1.5 GiB without a limit.
resources:
  requests: {cpu: 500m, memory: 2Gi}

# How long a node may take to open its data directory before it is restarted.
startupSeconds: 600
# How long a pod goes on serving after it was told to end, so that the Service stops sending it new clients first.
drainSeconds: 5

# The DNS domain of the Kubernetes cluster. It is part of the nodes' addresses: do not change it later.
clusterDomain: cluster.local

# These go into the pods of the nodes as they are. The backup job gets nodeSelector and tolerations too.
env: []
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
