{{/* Template helpers shared by coordinators and workers. */}}

{{- define "perun.selector" -}}
app.kubernetes.io/name: perun
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "perun.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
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

{{/* Common container fields. Takes a list of the root context and the component's values. */}}
{{- define "perun.container" -}}
{{- $root := index . 0 }}{{ $role := index . 1 -}}
image: {{ $root.Values.image }}
imagePullPolicy: {{ $root.Values.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources:
  {{- toYaml $role.resources | nindent 2 }}
livenessProbe:
  httpGet: { path: /livez, port: http }
  timeoutSeconds: 5
readinessProbe:
  httpGet: { path: /readyz, port: http }
  periodSeconds: 2
  timeoutSeconds: 2
{{- end }}

{{/* Renders settings as command-line flags. toJson keeps large numbers from being printed as 1e+06. */}}
{{- define "perun.settings" -}}
{{- range $flag, $value := . }}
- {{ printf "--%s=%v" $flag (kindIs "float64" $value | ternary (toJson $value) $value) | quote }}
{{- end }}
{{- end }}

{{/* Requests a persistent volume for each pod. */}}
{{- define "perun.disk" -}}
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
