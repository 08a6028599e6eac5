{{- define "quorate.backupPod" -}}
{{- $backup := .Values.backup -}}
{{- $certificate := $backup.certificateSecretName | default (printf "%s-backup" (include "quorate.name" .)) -}}
{{- $seeds := list -}}
{{- range until (int .Values.nodes) -}}
{{- $seeds = append $seeds (include "quorate.address" (list $ .)) -}}
{{- end -}}
metadata:
  labels:
    {{- include "quorate.release" . | nindent 4 }}
    app.kubernetes.io/component: backup
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  restartPolicy: {{ if $backup.every }}Always{{ else }}Never{{ end }}
  containers:
    - name: backup
      {{- include "quorate.container" . | nindent 6 }}
      args:
        - backup
        - create
        - {{ $backup.s3 | default "/backups" | quote }}
        - --timeout=30s
        {{- if $backup.full }}
        - --full
        {{- end }}
        {{- with $backup.keepLast }}
        - --keep-last={{ int . }}
        {{- end }}
        {{- with $backup.keepWithin }}
        - --keep-within={{ . }}
        {{- end }}
        {{- with $backup.keepHourly }}
        - --keep-hourly={{ int . }}
        {{- end }}
        {{- with $backup.keepDaily }}
        - --keep-daily={{ int . }}
        {{- end }}
        {{- if $backup.identitySecretName }}
        - --identity=/etc/quorate/identity/backup.key
        {{- end }}
        {{- with $backup.every }}
        - --every={{ . }}
        - --metrics-address=0.0.0.0:9402
      ports:
        - {name: metrics, containerPort: 9402}
        {{- end }}
      env:
        - name: QUORATE_CLUSTER
          value: {{ join "," $seeds }}
        {{- if .Values.tls.enabled }}
        - name: QUORATE_CERTIFICATE
          value: /etc/quorate/tls/backup.pem
        {{- end }}
      {{- with $backup.environmentSecretName }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      resources: {{ toJson $backup.resources }}
      volumeMounts:
        {{- if $backup.claimName }}
        - {name: backups, mountPath: /backups}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
        {{- end }}
        {{- if $backup.identitySecretName }}
        - {name: identity, mountPath: /etc/quorate/identity, readOnly: true}
        {{- end }}
  volumes:
    {{- with $backup.identitySecretName }}
    - name: identity
      projected:
        defaultMode: 0440
        sources:
          - secret:
              name: {{ quote . }}
              items: [{key: backup.key, path: backup.key}]
    {{- end }}
    {{- with $backup.claimName }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- if .Values.tls.enabled }}
    - name: tls
      projected:
        defaultMode: 0440
        sources:
          - secret:
              name: {{ include "quorate.tlsSecret" . | quote }}
              items: [{key: authority.pem, path: authority.pem}]
          - secret:
              name: {{ quote $certificate }}
              items: [{key: backup.pem, path: backup.pem}]
    {{- end }}
{{- end }}

{{- if and .Values.backup.enabled .Values.backup.every }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate.metadata" (list . "-backup") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "quorate.release" . | nindent 6 }}
      app.kubernetes.io/component: backup
  template:
    {{- include "quorate.backupPod" . | nindent 4 }}
{{- else if .Values.backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quorate.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        {{- include "quorate.backupPod" . | nindent 8 }}
{{- end }}
