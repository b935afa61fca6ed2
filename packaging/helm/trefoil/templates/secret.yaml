{{- /*
The generated password and peer secret. They outlive the release, like the volumes. The Secret is immutable, so a tool
that renders without `lookup` gets an error instead of replacing them. They are rotated in a copy that Helm does not
manage, because any `helm rollback` would write the old values back to this one.
*/ -}}
{{- if not .Values.auth.existingSecret }}
{{- $name := include "trefoil.name" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "trefoil.authSecret" .)).data }}
{{- if not $data }}
  {{- if .Values.join }}
    {{- fail "A region that joins needs the password and peer secret of the others. Copy their Secret, and set auth.existingSecret." }}
  {{- end }}
  {{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
    {{- fail (printf "The volume data-%s-0 exists, but the Secret %s-auth does not, and a new one would change the password. Set auth.existingSecret, or delete the volumes to start empty." $name $name) }}
  {{- end }}
  {{- $data = dict .Values.auth.passwordKey (randAlphaNum 32 | b64enc) .Values.auth.peerSecretKey (randAlphaNum 48 | b64enc) }}
{{- end }}
{{- range list .Values.auth.passwordKey .Values.auth.peerSecretKey }}
  {{- if not (hasKey $data .) }}
    {{- fail (printf "The Secret %s-auth has no key %s. Restore the earlier auth values, or set auth.existingSecret." $name .) }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata: {{- include "trefoil.metadata" (list . "-auth" nil) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data: {{- toYaml $data | nindent 2 }}
{{- end }}
