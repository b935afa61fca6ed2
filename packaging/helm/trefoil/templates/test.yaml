{{- /* `helm test`: connects through the client Service, and waits until all nodes are members and healthy. */ -}}
{{- $args := list "status" "--wait" "--timeout=240" (printf "--nodes=%s" (include "trefoil.nodes" .)) }}
apiVersion: v1
kind: Pod
metadata: {{- include "trefoil.metadata" (list . "-test" (include "trefoil.clientLabels" (list . "test") | fromYaml)) | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- include "trefoil.clientAnnotations" . | nindent 4 }}
spec: {{- include "trefoil.clientPod" (dict "root" . "args" $args) | nindent 2 }}
