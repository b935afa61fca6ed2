# The values of the Trefoil chart. docs/kubernetes.md explains how to use them.

image:
  # Required. No image is published: build one as docs/containers.md describes, and push it to your registry.
  repository: ""
  # The default is the chart's appVersion. A digest takes precedence.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the StatefulSet and of the client Service. The default is the release's name.
fullnameOverride: ""
# Nodes with different cluster names refuse each other. auto means NAMESPACE/NAME, and "" means none.
# In multi-leader mode, auto means none too: give all regions the same name.
clusterName: auto

# single-leader, multi-leader or leaderless. It cannot be changed.
mode: single-leader
# The number of pods, or with several shards the number in each shard. Change it with Helm, never with `kubectl scale`.
replicas: 3
# Single-leader mode only. While there are several shards, `replicas` cannot be changed.
shards: 1

# Multi-leader mode only: this release's region. The release's name must end with it, as in db-eu.
region: ""
# Multi-leader mode only: peer addresses of other regions, such as db-us-peers.us.svc.cluster.local:7379.
# A release that has any joins their cluster, and never founds one.
join: []

zones:
  # Requires an even spread over zones, and tells each node its zone. Choose this before the first start.
  enabled: false
  # The pod label that holds the zone. Kubernetes 1.35 and newer set the default, topology.kubernetes.io/zone.
  podLabel: ""

auth:
  # A Secret with the client password and the peer secret. Without it, the chart generates both once, and keeps them.
  # Required with Argo CD and `helm template`, which cannot read what was generated before.
  existingSecret: ""
  # During a rotation, a second accepted value has the same key followed by -alternate.
  passwordKey: password
  peerSecretKey: peer-secret
  # An ACL user for the hooks and `kubectl exec`, and a Secret with its password. Needed if `default` is off or restricted.
  admin:
    user: ""
    existingSecret: ""
    passwordKey: password

# Each Secret has the keys tls.crt, tls.key and ca.crt. The certificates must cover the names in docs/kubernetes.md.
tls:
  client:
    # With it, port 6379 accepts only TLS.
    existingSecret: ""
    # Whether clients must present a certificate as well as the password.
    requireCertificates: false
  peer:
    # Without it, nodes authenticate each other, but replication is not encrypted.
    existingSecret: ""

# Server parameters, as in docs/configuration.md. Quote "yes" and "no"; null removes a default.
parameters:
  # Every pod presents itself as a standalone master, and forwards commands where necessary.
  load-balanced: "yes"
  # The chart treats `local` as "no", because every client looks local behind a service mesh's sidecar.
  enable-debug-command: "no"
  # Without a CPU limit, the server's default would be one thread for each core of the machine.
  threads: 2

# The server derives `maxmemory` from the memory limit. A CPU limit can throttle a leader until its lease expires.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

# Each pod's volume. Scaling down and uninstalling keep it. To change these values later, see the manual.
persistence:
  size: 8Gi
  # The default is the cluster's default class.
  storageClass: ""
  annotations: {}

backup:
  # An s3://, gs:// or az:// URL, or a folder in /backups. Empty disables backups.
  to: ""
  # A ReadWriteMany claim that all pods mount at /backups. The pods' user must be able to write to it.
  existingClaim: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID. Changed keys need no restart.
  credentialsSecret: ""
  # A Secret with the encryption keys under the key backup.keys.
  encryptionSecret: ""

restore:
  # A backup location from which a new cluster takes its data. It uses the claim and the Secrets of `backup`.
  from: ""
  # A restore point, such as time=2030-01-31T14:05:00Z. The default is the newest.
  point: ""

service:
  type: ClusterIP
  port: 6379
  sessionAffinity: None
  annotations: {}
  loadBalancerSourceRanges: []
# More client ports, such as [{name: memcache, port: 11211}] with `memcache: 0.0.0.0:11211` in `parameters`.
extraPorts: []
clusterDomain: cluster.local
# Use "::" if the pods' primary addresses are IPv6.
listenAddress: 0.0.0.0

# Each list holds NetworkPolicy peers. The release's own pods are always admitted.
networkPolicy:
  enabled: true
  # The client ports. The default admits the pods of this namespace.
  clientsFrom:
    - podSelector: {}
  # The HTTP port, with the metrics and the console.
  monitoringFrom: []
  # The peer and client ports, for the pods of other regions.
  peersFrom: []

# Evictions take one pod at a time.
podDisruptionBudget:
  enabled: true

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  # The rules and the dashboard cover all releases, so enable them in only one.
  rules:
    enabled: false
    labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

# A Job that removes members, and adds or removes shards, before Helm changes the number of pods.
scaleHook:
  enabled: true
  timeoutSeconds: 3600

updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    # Pods with a lower number keep the old version.
    partition: 0
# How long a restarted pod must be ready before the next one is stopped. Older versions of Kubernetes ignore it.
minReadySeconds: 5
# How long a terminating pod keeps serving, so that the Service has stopped sending it new connections.
preStopSeconds: 5
terminationGracePeriodSeconds: 60
readinessProbe:
  # A restarted pod is ready with a quorum, but the next one must not stop before all nodes have linked to its new
  # address. Unlike minReadySeconds, this delay also holds back evictions.
  initialDelaySeconds: 10
  # A failover makes the pods unready for a moment. These thresholds keep them in the Service meanwhile.
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 4
# /livez also answers while a node loads its data.
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6

# Whether two pods may share a Kubernetes node if necessary (preferred), or never (required).
podAntiAffinity: preferred
# Its keys take precedence over `podAntiAffinity`.
affinity: {}
# Replaces the spread over zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

# The pods do not use the Kubernetes API. The account exists for cloud identities that grant access to backups.
serviceAccount:
  create: true
  name: ""
  annotations: {}

# Whether the platform assigns user and group ids: true, false, or auto, which detects OpenShift.
# The pods then omit each id below that is 65532.
assignedIds: auto
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

commonLabels: {}
# These two also apply to the pods of the scale hook and of `helm test`.
podLabels: {}
podAnnotations: {}
# These two apply only to those pods, and take precedence.
hookPodLabels: {}
hookPodAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
