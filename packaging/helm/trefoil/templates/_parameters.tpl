{{/* The server's parameters, except those in the topology ConfigMap. Changing one restarts the pods. */}}

{{- define "trefoil.chartParameters" -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq .Values.listenAddress "::") -}}
mode: {{ .Values.mode }}
{{- with include "trefoil.clusterName" . }}
cluster-name: {{ quote . }}
{{- end }}
node-name: $(POD_NAME)
{{- with .Values.region }}
region: {{ quote . }}
{{- end }}
{{- if .Values.zones.enabled }}
zone: $(POD_ZONE)
{{- end }}
{{- /* The volume's root belongs to another user, and may hold lost+found. */}}
data-dir: /data/node
rejoin-after-removal: "yes"
{{- /* An IPv6 listener takes no IPv4, and the tools in the pod connect to 127.0.0.1. */}}
bind: {{ ternary ":: -127.0.0.1" "0.0.0.0" (eq .Values.listenAddress "::") | quote }}
peer: "{{ $any }}:7379"
http: "{{ $any }}:8379"
peer-announce: $(POD_NAME).{{ include "trefoil.peerDomain" . }}
client-announce: $(POD_NAME).{{ include "trefoil.peerDomain" . }}
requirepass-file: /etc/trefoil/auth/{{ .Values.auth.passwordKey }}
requirepass-alternate-file: /etc/trefoil/auth/{{ .Values.auth.passwordKey }}-alternate
masterauth-file: /etc/trefoil/auth/{{ .Values.auth.passwordKey }}
peer-secret-file: /etc/trefoil/auth/{{ .Values.auth.peerSecretKey }}
peer-secret-alternate-file: /etc/trefoil/auth/{{ .Values.auth.peerSecretKey }}-alternate
{{- if .Values.tls.client.existingSecret }}
port: "0"
tls-port: "6379"
tls-cert-file: /etc/trefoil/client-tls/tls.crt
tls-key-file: /etc/trefoil/client-tls/tls.key
tls-ca-cert-file: /etc/trefoil/client-tls/ca.crt
tls-auth-clients: {{ ternary "yes" "no" .Values.tls.client.requireCertificates | quote }}
{{- else }}
port: "6379"
{{- end }}
{{- if .Values.tls.peer.existingSecret }}
peer-tls-cert-file: /etc/trefoil/peer-tls/tls.crt
peer-tls-key-file: /etc/trefoil/peer-tls/tls.key
peer-tls-ca-cert-file: /etc/trefoil/peer-tls/ca.crt
{{- end }}
{{- with .Values.backup.to }}
backup-to: {{ replace "$" "$$" . | quote }}
{{- end }}
{{- if .Values.backup.encryptionSecret }}
backup-key-file: /etc/trefoil/backup-keys/backup.keys
{{- end }}
{{- end }}

{{- define "trefoil.serverArguments" -}}
- server
{{- range $name, $value := include "trefoil.chartParameters" . | fromYaml }}
- {{ printf "--%s=%s" $name $value | quote }}
{{- end }}
{{- range $name, $value := .Values.parameters }}
{{- /* Behind a sidecar every client is local. `local` is not refused, because it was the default of chart 0.3.0. */}}
{{- if and (eq $name "enable-debug-command") (eq (toString $value | lower) "local") }}
- --enable-debug-command=no
{{- else if kindIs "string" $value }}
- {{ printf "--%s=%s" $name (replace "$" "$$" $value) | quote }}
{{- else if not (kindIs "invalid" $value) }}
- {{ printf "--%s=%d" $name (int64 $value) | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The Secrets that a server mounts, by their folder in /etc/trefoil. */}}
{{- define "trefoil.mountedSecrets" -}}
auth: {{ include "trefoil.authSecret" . | quote }}
{{- with .Values.tls.client.existingSecret }}
client-tls: {{ quote . }}
{{- end }}
{{- with .Values.tls.peer.existingSecret }}
peer-tls: {{ quote . }}
{{- end }}
{{- with .Values.backup.encryptionSecret }}
backup-keys: {{ quote . }}
{{- end }}
{{- with .Values.backup.credentialsSecret }}
backup-credentials: {{ quote . }}
{{- end }}
{{- end }}
