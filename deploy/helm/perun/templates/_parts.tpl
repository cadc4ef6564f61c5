{{/* Template helpers shared by coordinators and workers. */}}

{{- define "perun.selector" -}}
app.kubernetes.io/name: perun
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "perun.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{/* The URL scheme of a component's ports. Takes a list of the root context and the component's name. */}}
{{- define "perun.scheme" -}}
{{- $tls := (index . 0).Values.tls -}}
{{ if and $tls.secretName (or $tls.workers (eq (index . 1) "coordinator")) }}https{{ else }}http{{ end }}
{{- end }}

{{/* Each worker's DNS name is its pod name in this domain. A wildcard certificate cannot cover a shorter domain. */}}
{{- define "perun.workerDomain" -}}
{{ .Release.Name }}-worker.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The optional volumes and their mounts. Each takes a list of the root context and the component's values. */}}
{{- define "perun.volumes" -}}
{{- with (index . 0).Values.tls.secretName }}
        - { name: tls, secret: { secretName: {{ . | quote }}, defaultMode: 0440 } }
{{- end }}
{{- with (index . 1).extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

{{- define "perun.mounts" -}}
{{- if (index . 0).Values.tls.secretName }}
            - { name: tls, mountPath: /tls, readOnly: true }
{{- end }}
{{- with (index . 1).extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
{{- end }}

{{/* Common pod spec fields. Takes a list of the root context, the component's values and the component's name. */}}
{{- define "perun.pod" -}}
{{- $root := index . 0 }}{{ $role := index . 1 }}{{ $component := index . 2 -}}
enableServiceLinks: false
automountServiceAccountToken: {{ $role.watchPods | default false }}
{{- if $role.watchPods }}
serviceAccountName: {{ $root.Release.Name }}-{{ $component }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
topologySpreadConstraints:
  {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "perun.selector" $root | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
  {{- end }}
{{- with $role.pod }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* A probe's action. Takes a list of the root context, the path, the scheme and the port. An httpGet probe cannot
present a client certificate, so mTLS uses curl. */}}
{{- define "perun.probe" -}}
{{- if eq (index . 0).Values.tls.clientAuth "required" -}}
exec: { command: [curl, -fsSk, --cert, /tls/tls.crt, --key, /tls/tls.key, "https://127.0.0.1:{{ index . 3 }}{{ index . 1 }}"] }
{{- else -}}
httpGet: { path: {{ index . 1 }}, port: http, scheme: {{ index . 2 }} }
{{- end }}
{{- end }}

{{/* A probe's timing fields. Takes a list of the component's values, the probe's name and its defaults. The defaults are
not in values.yaml, which `helm upgrade --reuse-values` ignores. int64 keeps large numbers from being printed as 1e+06. */}}
{{- define "perun.timings" -}}
{{- $given := get ((index . 0).probes | default dict) (index . 1) | default dict }}
{{- range $field, $default := merge (index . 2 | fromYaml) $given }}
{{- $value := hasKey $given $field | ternary (get $given $field) $default }}
{{ $field }}: {{ int64 $value }}
{{- end }}
{{- end }}

{{/* Common container fields. Takes a list of the root context, the component's values, its URL scheme and its port. */}}
{{- define "perun.container" -}}
{{- $root := index . 0 }}{{ $role := index . 1 }}{{ $scheme := index . 2 | upper }}{{ $port := index . 3 -}}
image: {{ $root.Values.image.repository }}:{{ $root.Values.image.tag }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources:
  {{- toYaml $role.resources | nindent 2 }}
livenessProbe:
  {{ include "perun.probe" (list $root "/livez" $scheme $port) }}
  {{- include "perun.timings" (list $role "liveness" "{periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 3}") | trim | nindent 2 }}
readinessProbe:
  {{ include "perun.probe" (list $root "/readyz" $scheme $port) }}
  {{- include "perun.timings" (list $role "readiness" "{periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3}") | trim | nindent 2 }}
{{- end }}

{{/* Renders settings as command-line flags. toJson keeps large numbers from being printed as 1e+06. */}}
{{- define "perun.settings" -}}
{{- range $flag, $value := . }}
- {{ printf "--%s=%v" $flag (kindIs "float64" $value | ternary (toJson $value) $value) | quote }}
{{- end }}
{{- end }}

{{/* Requests a persistent volume for each pod. */}}
{{- define "perun.disk" -}}
# Keep the volumes, because they may have the only copy of the state.
persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .storageClass }}
      storageClassName: {{ . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .storage }}
{{- end }}
