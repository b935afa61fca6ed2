{{- /* All nodes of all shards. Several StatefulSets would restart several voters at the same time. */ -}}
{{- include "trefoil.checkChanges" . }}
{{- include "trefoil.checkValues" . }}
{{- include "trefoil.checkSecretChange" . }}
{{- $v := .Values }}
{{- $name := include "trefoil.name" . }}
{{- $secrets := include "trefoil.mountedSecrets" . | fromYaml }}
{{- $servers := dict "matchLabels" (include "trefoil.serverSelector" . | fromYaml) }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "trefoil.metadata" (list . "" nil) | nindent 2 }}
spec:
  replicas: {{ include "trefoil.nodes" . }}
  serviceName: {{ $name }}-peers
  {{- /* No pod is ready before a majority runs. */}}
  podManagementPolicy: Parallel
  minReadySeconds: {{ int $v.minReadySeconds }}
  updateStrategy:
    {{- if eq $v.updateStrategy.type "OnDelete" }}
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    {{- /* Without a partition, a pod that is deleted during a stalled rollout can return with the old template. */}}
    rollingUpdate:
      partition: {{ int $v.updateStrategy.rollingUpdate.partition }}
    {{- end }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "trefoil.statefulSetSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "trefoil.statefulSetSelector" . | fromYaml) ($v.podLabels | default dict) ($v.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{- include "trefoil.podAnnotations" . | nindent 8 }}
    spec:
      serviceAccountName: {{ include "trefoil.serviceAccount" . | quote }}
      automountServiceAccountToken: false
      {{- /* A Service named trefoil would set TREFOIL_PORT, which the server reads as a parameter. */}}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int $v.terminationGracePeriodSeconds }}
      securityContext: {{- include "trefoil.podSecurityContext" . | nindent 8 }}
      {{- range $key, $value := pick $v "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "topologySpreadConstraints" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if not $v.topologySpreadConstraints }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $v.zones.enabled }}
          labelSelector: {{- toYaml $servers | nindent 12 }}
      {{- end }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $servers }}
      {{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
      {{- if eq $v.podAntiAffinity "required" }}
      {{- $apart = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
      {{- end }}
      affinity: {{- mergeOverwrite (dict "podAntiAffinity" $apart) ($v.affinity | default dict) | toYaml | nindent 8 }}
      containers:
        - name: trefoil
          image: {{ include "trefoil.image" . | quote }}
          imagePullPolicy: {{ $v.image.pullPolicy }}
          args: {{- include "trefoil.serverArguments" . | nindent 12 }}
          envFrom:
            - configMapRef: {name: {{ $name }}-topology}
            {{- with $v.backup.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if $v.zones.enabled }}
            - name: POD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ $v.zones.podLabel | default "topology.kubernetes.io/zone" }}']
            {{- end }}
            {{- if $v.backup.credentialsSecret }}
            {{- /* Unlike the variables above, these files follow their Secret. */}}
            - {name: BACKUP_CREDENTIALS_DIR, value: /etc/trefoil/backup-credentials}
            {{- end }}
            {{- include "trefoil.loginVariables" . | nindent 12 }}
            {{- with $v.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: peer, containerPort: 7379}
            - {name: http, containerPort: 8379}
            {{- range $v.extraPorts }}
            - {name: {{ .name }}, containerPort: {{ int .port }}}
            {{- end }}
          readinessProbe:
            {{- merge (dict "httpGet" (dict "path" "/readyz" "port" "http")) ($v.readinessProbe | default dict) | toYaml | nindent 12 }}
          livenessProbe:
            {{- merge (dict "httpGet" (dict "path" "/livez" "port" "http")) ($v.livenessProbe | default dict) | toYaml | nindent 12 }}
          {{- with $v.preStopSeconds }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ int . }}}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml $v.resources | nindent 12 }}
          securityContext: {{- toYaml $v.securityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: login, mountPath: /etc/trefoil/login, readOnly: true}
            {{- range $folder, $_ := $secrets }}
            - {name: {{ $folder }}, mountPath: /etc/trefoil/{{ $folder }}, readOnly: true}
            {{- end }}
            {{- if $v.backup.existingClaim }}
            - {name: backups, mountPath: /backups}
            {{- end }}
            {{- with $v.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- include "trefoil.loginVolume" . | nindent 8 }}
        {{- range $folder, $secret := $secrets }}
        - name: {{ $folder }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with $v.backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with $v.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with $v.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $v.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $v.persistence.size }}}
