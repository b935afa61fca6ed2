{{- /*
Runs `trefoil cluster scale` before the number of pods changes. If the size stays, the hook must succeed without the
cluster, because the upgrade may be the repair.

`helm upgrade` then omits the hook. But a rollback uses a hook that was rendered long before, and Argo CD has no
`lookup`, so the Job decides too. The image has no shell. Instead, the kubelet takes the option $(SCALE_OPTION) from the
last of these sources that exists, while the topology ConfigMap still describes the installed release:

  the hook's own ConfigMap                        --help     Nothing is installed yet.
  SCALE_OPTION in the topology ConfigMap          --prefix   The command runs.
  the new size's key in the topology ConfigMap    --help     The size is unchanged.
*/ -}}
{{- if .Values.scaleHook.enabled }}
{{- $name := include "trefoil.name" . }}
{{- $topology := printf "%s-topology" $name }}
{{- $sizeKey := include "trefoil.sizeKey" . }}
{{- $installed := (lookup "v1" "ConfigMap" .Release.Namespace $topology).data | default dict }}
{{- $events := ternary "pre-rollback" "pre-upgrade,pre-rollback" (hasKey $installed $sizeKey) }}
{{- $args := list "cluster" "scale" "$(SCALE_OPTION)" (printf "--nodes=%s" (include "trefoil.nodes" .)) }}
{{- if eq .Values.mode "single-leader" }}
{{- $args = append $args (printf "--shards=%d" (int .Values.shards)) }}
{{- end }}
{{- /* The Service drops a pod after its probe has failed. Some network plugins admit a new pod only after seconds. */}}
{{- $probe := .Values.readinessProbe }}
{{- $grace := add (mul ($probe.periodSeconds | default 10) ($probe.failureThreshold | default 3)) (max .Values.preStopSeconds 5) }}
{{- $args = concat $args (list (printf "--grace=%d" $grace) "--connect-timeout=30") }}
{{- $envFrom := list (dict "configMapRef" (dict "name" (printf "%s-scale" $name))) (dict "configMapRef" (dict "name" $topology "optional" true)) }}
{{- $env := list (dict "name" "SCALE_OPTION" "valueFrom" (dict "configMapKeyRef" (dict "name" $topology "key" $sizeKey "optional" true))) }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "trefoil.metadata" (list . "-scale" nil) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  SCALE_OPTION: --help
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "trefoil.metadata" (list . "-scale" nil) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: {{ int .Values.scaleHook.timeoutSeconds }}
  template:
    metadata:
      labels: {{- include "trefoil.clientLabels" (list . "scale") | nindent 8 }}
      annotations: {{- include "trefoil.clientAnnotations" . | nindent 8 }}
    spec: {{- include "trefoil.clientPod" (dict "root" . "args" $args "env" $env "envFrom" $envFrom) | nindent 6 }}
{{- end }}
