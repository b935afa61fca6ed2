{{/* Names, addresses and labels. */}}

{{- define "trefoil.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if .Chart.IsRoot }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-{{ .Chart.Name }}
{{- end }}
{{- end }}

{{/* The releases of a multi-leader cluster have no value in common from which each could derive the same name. */}}
{{- define "trefoil.clusterName" -}}
{{- if not (has .Values.clusterName (list "auto" nil)) }}{{ .Values.clusterName }}
{{- else if ne .Values.mode "multi-leader" }}{{ .Release.Namespace }}/{{ include "trefoil.name" . }}
{{- end }}
{{- end }}

{{/* The number of pods. */}}
{{- define "trefoil.nodes" -}}
{{ mul .Values.replicas .Values.shards }}
{{- end }}

{{/* The key under which the topology ConfigMap records its size. */}}
{{- define "trefoil.sizeKey" -}}
SIZE_{{ .Values.shards }}_SHARDS_OF_{{ .Values.replicas }}
{{- end }}

{{- define "trefoil.clientHost" -}}
{{ include "trefoil.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The name of the headless Service. It resolves to all pods, and is the parent of each pod's name. */}}
{{- define "trefoil.peerDomain" -}}
{{ include "trefoil.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "trefoil.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "trefoil.name" .)) }}
{{- end }}

{{- define "trefoil.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "trefoil.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{- define "trefoil.image" -}}
{{- with .Values.image }}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{/* Selects all pods of the release, including those of hooks. */}}
{{- define "trefoil.releaseSelector" -}}
app.kubernetes.io/name: trefoil
app.kubernetes.io/instance: {{ include "trefoil.name" . | quote }}
{{- end }}

{{- define "trefoil.serverSelector" -}}
{{ include "trefoil.releaseSelector" . }}
app.kubernetes.io/component: server
{{- end }}

{{/* A StatefulSet's selector is immutable, so Kubernetes refuses another mode or region even where `lookup` is empty. */}}
{{- define "trefoil.statefulSetSelector" -}}
{{ include "trefoil.serverSelector" . }}
trefoil/mode: {{ .Values.mode }}
{{- with .Values.region }}
trefoil/region: {{ quote . }}
{{- end }}
{{- end }}

{{/* The name, namespace and labels of an object. Takes the root context, a suffix for the name, and more labels. */}}
{{- define "trefoil.metadata" -}}
{{- $root := index . 0 }}
{{- $labels := include "trefoil.releaseSelector" $root | fromYaml }}
{{- $_ := set $labels "app.kubernetes.io/version" $root.Chart.AppVersion }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
name: {{ print (include "trefoil.name" $root) (index . 1) | quote }}
namespace: {{ quote $root.Release.Namespace }}
labels:
  {{- merge $labels (index . 2 | default dict) ($root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end }}
