{{- $name := include "quorate.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.nodes }}
  # No node gets ready alone, so none may wait for another one to be ready.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  # Nothing in the template depends on the number of nodes: scaling restarts no pod.
  template:
    metadata:
      labels:
        {{- include "quorate.selector" . | nindent 8 }}
      annotations:
        checksum/settings: {{ include "quorate.settings" (list . "") | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 60 }}
      {{- $nodes := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.machines "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $apart }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $apart }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
          labelSelector: {{ toJson $nodes }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - server
            - --config=/etc/quorate/config/$(POD_NAME).toml
            - --auto
            # The kubelet probes node.metrics_address, which never has TLS. With tls.enabled, all other ports have it.
            - --insecure
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # These two are for commands under `kubectl exec`.
            - name: QUORATE_CLUSTER
              value: $(POD_NAME).{{ include "quorate.domain" . }}:7400
            {{- if .Values.tls.enabled }}
            - name: QUORATE_CERTIFICATE
              value: /etc/quorate/tls/{{ include "quorate.id" (list . 0) }}.pem
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: native, containerPort: 7400}
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 8400}
            - {name: metrics, containerPort: 9400}
          # A node that waits for the others is healthy and not ready. A restart would not help it.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 1
            failureThreshold: {{ int .Values.startupSeconds }}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Neither the Service nor the disruption budget may count a pod that is cut off.
          readinessProbe:
            httpGet: {path: "/readyz?connected=true", port: metrics}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            preStop:
              exec: {command: [sleep, {{ int .Values.drainSeconds | quote }}]}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/quorate/config, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap: {name: {{ $name }}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "quorate.tlsSecret" . | quote }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
