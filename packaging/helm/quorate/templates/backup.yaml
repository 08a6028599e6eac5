{{- if .Values.backup.enabled -}}
{{- $backup := .Values.backup -}}
{{- $certificate := $backup.certificateSecretName | default (printf "%s-backup" (include "quorate.name" .)) -}}
{{- $seeds := list -}}
{{- range until (int .Values.nodes) -}}
{{- $seeds = append $seeds (include "quorate.address" (list $ .)) -}}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quorate.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "quorate.release" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "quorate.container" . | nindent 14 }}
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
          volumes:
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
