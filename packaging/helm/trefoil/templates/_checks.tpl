{{/* Refuses values that cannot work, beyond what values.schema.json can express. */}}

{{- define "trefoil.checkValues" -}}
{{- $name := include "trefoil.name" . }}
{{- $v := .Values }}
{{- if not $v.image.repository }}
  {{- fail "image.repository is required, because no image is published. Build one as docs/containers.md describes." }}
{{- end }}
{{- /* Kubernetes appends 11 characters to the StatefulSet's name for a label of at most 63. */}}
{{- if or (gt (len $name) 52) (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name)) }}
  {{- fail (printf "The name %q must start with a letter, and have at most 52 letters, digits and hyphens. Rename the release, or set fullnameOverride." $name) }}
{{- end }}
{{- if and (gt (int $v.shards) 1) (ne $v.mode "single-leader") }}
  {{- fail (printf "shards needs mode single-leader, but the mode is %s." $v.mode) }}
{{- end }}
{{- if and (eq $v.mode "leaderless") (gt (int $v.replicas) 32) }}
  {{- fail "A leaderless cluster has at most 32 nodes. Lower replicas." }}
{{- end }}
{{- if ne $v.mode "multi-leader" }}
  {{- if or $v.region $v.join }}
    {{- fail (printf "region and join need mode multi-leader, but the mode is %s." $v.mode) }}
  {{- end }}
{{- else if not $v.region }}
  {{- fail "Mode multi-leader needs a region." }}
{{- else if not (hasSuffix (print "-" $v.region) (print "-" $name)) }}
  {{- fail (printf "The name %q must end with the region, because pod names must differ between regions. Name the release %s-%s, or set fullnameOverride." $name $name $v.region) }}
{{- end }}
{{- if and $v.zones.enabled (not $v.zones.podLabel) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
  {{- fail (printf "zones.enabled needs Kubernetes 1.35, which labels each pod with its zone, but this is %s. If the pods get such a label anyway, set zones.podLabel." .Capabilities.KubeVersion.Version) }}
{{- end }}
{{- if eq (trimSuffix "-alternate" $v.auth.passwordKey) (trimSuffix "-alternate" $v.auth.peerSecretKey) }}
  {{- fail "auth.passwordKey and auth.peerSecretKey must differ by more than -alternate, because clients must not know the peer secret." }}
{{- end }}
{{- if ne (empty ($v.auth.admin).user) (empty ($v.auth.admin).existingSecret) }}
  {{- fail "Set both auth.admin.user and auth.admin.existingSecret, which holds that user's password." }}
{{- end }}
{{- if and $v.tls.client.requireCertificates (not $v.tls.client.existingSecret) }}
  {{- fail "tls.client.requireCertificates needs tls.client.existingSecret." }}
{{- end }}
{{- range list $v.backup.to $v.restore.from }}
  {{- if and (hasPrefix "/" .) (not $v.backup.existingClaim) }}
    {{- fail (printf "The folder %s needs backup.existingClaim, a ReadWriteMany claim that all pods share." .) }}
  {{- end }}
{{- end }}
{{- if and $v.restore.point (not $v.restore.from) }}
  {{- fail "restore.point needs restore.from." }}
{{- end }}
{{- if $v.networkPolicy.enabled }}
  {{- if and $v.join (not $v.networkPolicy.peersFrom) }}
    {{- fail "The NetworkPolicy would block the other regions. List their pods in networkPolicy.peersFrom, in every region's release." }}
  {{- end }}
  {{- if and (ne $v.service.type "ClusterIP") (not (contains "ipBlock" (toJson $v.networkPolicy.clientsFrom))) }}
    {{- fail (printf "The NetworkPolicy would block the clients of a %s Service. Add an ipBlock to networkPolicy.clientsFrom, with the nodes' addresses too if they use source NAT." $v.service.type) }}
  {{- end }}
  {{- if and $v.monitoring.serviceMonitor.enabled (not $v.networkPolicy.monitoringFrom) }}
    {{- fail "The NetworkPolicy would block Prometheus. List its pods in networkPolicy.monitoringFrom." }}
  {{- end }}
{{- end }}
{{- if lt (int $v.terminationGracePeriodSeconds) (add $v.preStopSeconds 15) }}
  {{- fail "terminationGracePeriodSeconds must exceed preStopSeconds by at least 15, so that a leader can hand over." }}
{{- end }}
{{- $reserved := include "trefoil.chartParameters" . | fromYaml | keys }}
{{- $reserved = concat $reserved (splitList " " "join bootstrap-expect shard shards shard-size restore-from restore-point backup-to backup-key-file region regions zone") }}
{{- $reserved = concat $reserved (splitList " " "cluster-name dir tls-port peer-tls-cert-file replicaof slaveof member-kind persistence daemonize") }}
{{- range $parameter, $_ := $v.parameters }}
  {{- if has $parameter (splitList " " "requirepass requirepass-alternate masterauth primaryauth peer-secret peer-secret-alternate websocket-secret source-auth") }}
    {{- fail (printf "parameters.%s would show a secret in the pod's arguments. Use auth.existingSecret, or extraEnv with a Secret." $parameter) }}
  {{- else if has $parameter $reserved }}
    {{- fail (printf "parameters.%s is not allowed, because the chart decides it. See values.yaml for the value to set instead." $parameter) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Compares the values with the installed release. Without `lookup`, this checks nothing. */}}
{{- define "trefoil.checkChanges" -}}
{{- $v := .Values }}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-topology" (include "trefoil.name" .))).data }}
  {{- if or (ne .MODE $v.mode) (ne .REGION ($v.region | default "")) }}
    {{- fail (printf "The mode and region of a cluster cannot be changed, and this one has mode %s and region %q. Install another release, and restore a backup there." .MODE .REGION) }}
  {{- end }}
  {{- if and (ne (int .REPLICAS) (int $v.replicas)) (gt (max (int .SHARDS) $v.shards) 1) }}
    {{- fail (printf "replicas must stay %s while there are several shards, because a pod's number decides its shard. Change shards instead." .REPLICAS) }}
  {{- end }}
{{- end }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trefoil.name" .) }}
{{- $clusterName := include "trefoil.clusterName" . }}
{{- if and $clusterName ($installed.status).readyReplicas }}
  {{- range (first $installed.spec.template.spec.containers).args }}
    {{- if and (hasPrefix "--cluster-name=" .) (ne . (print "--cluster-name=" $clusterName)) }}
      {{- fail (printf "The running pods have %s, and would refuse pods with the name %s. To rename the cluster, first upgrade all its releases with clusterName \"\"." . $clusterName) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Old and new pods run side by side during a rollout, so they need a password and a peer secret in common. The check
passes if either Secret does not exist, because a parent chart may create it in the same upgrade.
*/}}
{{- define "trefoil.checkSecretChange" -}}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trefoil.name" .)).spec }}
  {{- $old := dict "namespace" $.Release.Namespace "args" (first .template.spec.containers).args }}
  {{- range .template.spec.volumes }}
    {{- if eq .name "auth" }}{{ $_ := set $old "secret" (.secret).secretName }}{{ end }}
  {{- end }}
  {{- $new := dict "namespace" $.Release.Namespace "secret" (include "trefoil.authSecret" $) }}
  {{- $_ := set $new "args" (include "trefoil.serverArguments" $ | fromYamlArray) }}
  {{- range list (list "requirepass" "password" $.Values.auth.passwordKey) (list "peer-secret" "peer secret" $.Values.auth.peerSecretKey) }}
    {{- $before := include "trefoil.acceptedSecrets" (list $old (first .)) | fromJsonArray }}
    {{- $after := include "trefoil.acceptedSecrets" (list $new (first .)) | fromJsonArray }}
    {{- $all := concat $before $after }}
    {{- if and $before $after (eq (len $all) (len (uniq $all))) }}
      {{- fail (printf "The Secret %[1]s has no %[2]s in common with the running pods, which use %[3]s, so logins would fail during the rollout. In %[1]s, put the current value under the key %[4]s and the new one under %[4]s-alternate, and upgrade. Then move any clients to the new value and swap the two keys. When all pods have loaded that change, remove %[4]s-alternate. See docs/kubernetes.md." $new.secret (index . 1) $old.secret (last .)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The hashes of the values that a server accepts. Takes its `namespace`, `secret` and `args`, and a parameter. */}}
{{- define "trefoil.acceptedSecrets" -}}
{{- $server := first . }}
{{- $flag := printf "^--%s(-alternate)?-file=" (last .) }}
{{- $data := and $server.secret (lookup "v1" "Secret" $server.namespace $server.secret).data | default dict }}
{{- $hashes := list }}
{{- range $server.args }}
  {{- if regexMatch $flag . }}
    {{- with regexReplaceAll "[\r\n]+$" (get $data (base .) | b64dec) "" }}
      {{- $hashes = append $hashes (sha256sum .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- uniq $hashes | toJson }}
{{- end }}
