{{/* A pod that runs one `trefoil` command through the client Service, for the scale hook and `helm test`. */}}

{{/* Takes the root context and the component's name. */}}
{{- define "trefoil.clientLabels" -}}
{{- $root := index . 0 }}
{{- $labels := set (include "trefoil.releaseSelector" $root | fromYaml) "app.kubernetes.io/component" (index . 1) }}
{{- $v := $root.Values }}
{{- merge $labels ($v.hookPodLabels | default dict) ($v.podLabels | default dict) ($v.commonLabels | default dict) | toYaml }}
{{- end }}

{{- define "trefoil.clientAnnotations" -}}
{{- mergeOverwrite (include "trefoil.podAnnotations" . | fromYaml) (.Values.hookPodAnnotations | default dict) | toYaml }}
{{- end }}

{{/*
Takes `root`, `args`, and optionally `env` and `envFrom`. Argo CD runs the scale hook before the first sync too,
so the pod must start while the release's Secrets and ServiceAccount do not exist.
*/}}
{{- define "trefoil.clientPod" -}}
{{- $v := .root.Values -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $key, $value := pick $v "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
securityContext: {{- include "trefoil.podSecurityContext" .root | nindent 2 }}
containers:
  - name: trefoil
    image: {{ include "trefoil.image" .root | quote }}
    imagePullPolicy: {{ $v.image.pullPolicy }}
    args:
      {{- toYaml .args | nindent 6 }}
      - --host={{ include "trefoil.clientHost" .root }}
      - --port={{ int $v.service.port }}
      {{- if $v.tls.client.existingSecret }}
      - --tls
      - --tls-ca-cert-file=/etc/trefoil/client-tls/ca.crt
      {{- end }}
      {{- if $v.tls.client.requireCertificates }}
      - --tls-cert-file=/etc/trefoil/client-tls/tls.crt
      - --tls-key-file=/etc/trefoil/client-tls/tls.key
      {{- end }}
    {{- with .envFrom }}
    envFrom: {{- toYaml . | nindent 6 }}
    {{- end }}
    env:
      {{- include "trefoil.loginVariables" .root | nindent 6 }}
      {{- with .env }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 128Mi}
    securityContext: {{- toYaml $v.securityContext | nindent 6 }}
    volumeMounts:
      - {name: login, mountPath: /etc/trefoil/login, readOnly: true}
      {{- if $v.tls.client.existingSecret }}
      - {name: client-tls, mountPath: /etc/trefoil/client-tls, readOnly: true}
      {{- end }}
volumes:
  {{- include "trefoil.loginVolume" .root | nindent 2 }}
{{- with $v.tls.client.existingSecret }}
  - name: client-tls
    secret:
      secretName: {{ quote . }}
      optional: true
      {{- if not $v.tls.client.requireCertificates }}
      items:
        - {key: ca.crt, path: ca.crt}
      {{- end }}
{{- end }}
{{- end }}
