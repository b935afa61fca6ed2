{{/*
Settings that the servers' and the hooks' pods share. `helm upgrade --reuse-values` keeps the defaults of the installed
chart, so a value that a later chart introduced may be missing.
*/}}

{{/*
OpenShift refuses a pod that asks for ids outside its namespace's range, so the default ids are omitted there. A release
whose pods were admitted with them keeps them, because its files belong to that user.
*/}}
{{- define "trefoil.podSecurityContext" -}}
{{- $isAssigned := .Values.assignedIds }}
{{- if not (kindIs "bool" $isAssigned) }}
  {{- $isAssigned = .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  {{- with and $isAssigned (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trefoil.name" .)) }}
    {{- $isAssigned = not (and .status.replicas (eq (int .spec.template.spec.securityContext.runAsUser) 65532)) }}
  {{- end }}
{{- end }}
{{- $context := .Values.podSecurityContext | default dict }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
  {{- if and $isAssigned (eq (int (get $context .)) 65532) }}
    {{- $context = omit $context . }}
  {{- end }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{/*
Asks a service mesh that injects a proxy to make it a native sidecar. As an ordinary container, the proxy would keep a
hook's pod from completing, and could stop before a terminating leader has handed over.
*/}}
{{- define "trefoil.podAnnotations" -}}
{{- $native := dict "sidecar.istio.io/nativeSidecar" "true" }}
{{- range list "alpha" "beta" }}
  {{- $_ := set $native (printf "config.%s.linkerd.io/proxy-enable-native-sidecar" .) "true" }}
{{- end }}
{{- mergeOverwrite $native (.Values.podAnnotations | default dict) | toYaml }}
{{- end }}

{{/* The login of the hooks and of `kubectl exec`. Unlike a variable, a mounted file follows its Secret. */}}
{{- define "trefoil.loginVariables" -}}
- {name: TREFOIL_PASSWORD_FILE, value: /etc/trefoil/login/password}
{{- with (.Values.auth.admin).user }}
- {name: TREFOIL_USERNAME, value: {{ replace "$" "$$" . | quote }}}
{{- end }}
{{- end }}

{{/* Holds only the password, because the hooks must not have the peer secret. */}}
{{- define "trefoil.loginVolume" -}}
{{- $admin := .Values.auth.admin | default dict -}}
- name: login
  secret:
    secretName: {{ $admin.existingSecret | default (include "trefoil.authSecret" .) | quote }}
    optional: true
    items:
      - key: {{ ternary .Values.auth.passwordKey ($admin.passwordKey | default "password") (empty $admin.user) | quote }}
        path: password
{{- end }}
