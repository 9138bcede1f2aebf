{{- /* The controller of StatefulSets deletes pods without asking the disruption budget. This policy makes it wait for the
budget, also in `helm rollback` and `kubectl rollout restart`. */}}
{{- /* Helm keeps the policy when it leaves a release, but deletes a hook of the same name. The mark on the StatefulSet shows
that the policy exists, without the permission to look for it. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvd.name" .) }}
{{- $removes := and (eq (toString .Values.deployment.admissionPolicy) "false") (dig "metadata" "annotations" "kvd/admission-policy" "" $running) }}
{{- if or (include "kvd.has-policy" .) $removes }}
{{- $fate := dict "helm.sh/resource-policy" "keep" }}
{{- if $removes }}
{{- $fate = dict "helm.sh/hook" "post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- end }}
{{- $name := printf "%s.%s" (include "kvd.name" .) .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ toJson $name }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  # It must also guard a rollback to a chart without it, and API servers do not watch budgets again after they have
  # stopped. Without the budget, it has no effect.
  annotations: {{ toJson $fate }}
spec:
  paramKind: {apiVersion: policy/v1, kind: PodDisruptionBudget}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ toJson .Release.Namespace }}
    objectSelector:
      matchLabels:
        {{- include "kvd.selector" . | nindent 8 }}
  matchConditions:
    # The second name is for a controller manager without --use-service-account-credentials.
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: ready
      expression: >-
        has(oldObject.status.conditions) &&
        oldObject.status.conditions.exists(it, it.type == 'Ready' && it.status == 'True')
    # The API server asks again after it has marked the pod, and by then the budget may count the pod as gone.
    - name: not-terminating
      expression: "!has(oldObject.metadata.deletionTimestamp)"
  variables:
    - name: ordinal
      expression: int(oldObject.metadata.name.substring(oldObject.metadata.name.lastIndexOf('-') + 1))
  validations:
    # Scaling down is no rollout, and fewer than three members have no restart to spare.
    - expression: >-
        params.status.disruptionsAllowed > 0 ||
        variables.ordinal >= params.status.expectedPods || params.status.expectedPods < 3
      message: the rollout waits for a member that is not ready, because this restart would cost the quorum
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ toJson $name }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
  annotations: {{ toJson $fate }}
spec:
  policyName: {{ toJson $name }}
  validationActions: [Deny]
  paramRef:
    name: {{ include "kvd.name" . | toJson }}
    namespace: {{ toJson .Release.Namespace }}
    parameterNotFoundAction: Allow
{{- end }}
