# Unit tests of the alert rules for `promtool test rules`; rules.yaml is the spec of ../alerts.yaml, which
# tests/unit/project/test_alerts.py writes beside a copy of this file.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
- name: three Jobs fail within half an hour, for the whole window
  interval: 1m
  input_series:
  - series: captf_jobs_total{kind="TerraformCluster",op="apply",result="failed"}
    values: 0 0 1 1 2 2 3 3x60
  - series: captf_jobs_total{kind="TerraformMachine",op="apply",result="blocked"}
    values: 0 5 10 15 20 25x60
  - series: captf_jobs_total{kind="TerraformMachine",op="drift",result="deadline"}
    values: 0 1 2 2x60
  alert_rule_test:
  - alertname: CAPTFJobFailing
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, op: apply}
      exp_annotations:
        summary: Terraform Jobs keep failing
        description: apply Jobs of TerraformCluster objects failed 3 times in 30 minutes.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfjobfailing
        dashboard_path: /d/captf?viewPanel=1
  - alertname: CAPTFJobFailing
    eval_time: 50m
- name: a destroy that fails every ten minutes
  interval: 1m
  input_series:
  - series: captf_jobs_total{kind="TerraformMachine",op="destroy",result="failed"}
    values: 0x9 1x9 2x9 3x9 4x9 5x9 6x9
  - series: captf_jobs_total{kind="TerraformCluster",op="destroy",result="succeeded"}
    values: 0+1x70
  alert_rule_test:
  - alertname: CAPTFDestroyStuck
    eval_time: 35m
  - alertname: CAPTFDestroyStuck
    eval_time: 45m
    exp_alerts:
    - exp_labels: {severity: critical, kind: TerraformMachine}
      exp_annotations:
        summary: A destroy keeps failing
        description: Destroy Jobs of TerraformMachine objects have been failing for 30 minutes. The infrastructure still exists and may incur costs. Run captf why on the deleting objects.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfdestroystuck
        dashboard_path: /d/captf?viewPanel=2
- name: a destroy that hangs until its deadline of an hour, again and again
  interval: 1m
  input_series:
  - series: captf_jobs_total{kind="TerraformCluster",op="destroy",result="deadline"}
    values: 0x59 1x59 2x59 3x59
  - series: captf_jobs_active{kind="TerraformCluster",op="destroy"}
    values: 1x300
  alert_rule_test:
  - alertname: CAPTFDestroyStuck
    eval_time: 80m
  - alertname: CAPTFDestroyStuck
    eval_time: 115m
    exp_alerts:
    - exp_labels: {severity: critical, kind: TerraformCluster}
      exp_annotations:
        summary: A destroy keeps failing
        description: Destroy Jobs of TerraformCluster objects have been failing for 30 minutes. The infrastructure still exists and may incur costs. Run captf why on the deleting objects.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfdestroystuck
        dashboard_path: /d/captf?viewPanel=2
- name: the destroy of a deleted VM stops twice before its release
  interval: 1m
  input_series:
  - series: captf_jobs_total{kind="TerraformMachine",op="destroy",result="blocked"}
    values: 0x9 1 1 2x200
  alert_rule_test:
  - alertname: CAPTFDestroyStuck
    eval_time: 40m
- name: a destroy that failed once and is not tried any more
  interval: 1m
  input_series:
  - series: captf_jobs_total{kind="TerraformCluster",op="destroy",result="failed"}
    values: 0x9 1x200
  - series: captf_jobs_active{kind="TerraformCluster",op="destroy"}
    values: 1x9 0x200
  alert_rule_test:
  - alertname: CAPTFDestroyStuck
    eval_time: 60m
- name: a cluster drifts, and so does a machine
  interval: 1m
  input_series:
  - series: captf_drift_detected{kind="TerraformCluster",namespace="team-a",name="demo"}
    values: 0x9 1x120
  - series: captf_drift_detected{kind="TerraformMachine",namespace="team-a",name="m1"}
    values: 1x130
  alert_rule_test:
  - alertname: CAPTFClusterDrift
    eval_time: 65m
  - alertname: CAPTFClusterDrift
    eval_time: 75m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: demo}
      exp_annotations:
        summary: The infrastructure of a cluster has drifted from its configuration
        description: TerraformCluster team-a/demo has had drift for an hour.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfclusterdrift
        dashboard_path: /d/captf?viewPanel=3
- name: a state is lost, a lock is broken
  interval: 1m
  input_series:
  - series: captf_state_read_errors_total{kind="TerraformMachine",reason="lost"}
    values: 0x4 1x60
  - series: captf_lock_force_unlocks_total{kind="TerraformMachine"}
    values: 0x4 1x120
  alert_rule_test:
  - alertname: CAPTFStateUnreadable
    eval_time: 4m
  - alertname: CAPTFStateUnreadable
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: critical, kind: TerraformMachine, reason: lost}
      exp_annotations:
        summary: A Terraform state cannot be read
        description: The state of a TerraformMachine became unreadable (lost). No apply or destroy runs for the object until the state is readable again.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfstateunreadable
        dashboard_path: /d/captf?viewPanel=4
  - alertname: CAPTFStateUnreadable
    eval_time: 25m
  - alertname: CAPTFForceUnlocks
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine}
      exp_annotations:
        summary: A stale state lock was force-unlocked
        description: A Job of a TerraformMachine removed a state lock that an interrupted run had left behind.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfforceunlocks
        dashboard_path: /d/captf?viewPanel=5
  - alertname: CAPTFForceUnlocks
    eval_time: 80m
- name: a controller fails often, one only briefly, one every minute, and two are not ours
  interval: 1m
  input_series:
  - series: controller_runtime_reconcile_errors_total{controller="terraformmachine",job="captf",instance="a"}
    values: 0+12x60
  - series: controller_runtime_reconcile_errors_total{controller="terraformcluster",job="captf",instance="a"}
    values: 0x18 20x5 21x35
  - series: controller_runtime_reconcile_errors_total{controller="reference-copy",job="captf",instance="a"}
    values: 0+1x60
  - series: controller_runtime_reconcile_errors_total{controller="kubeadmcontrolplane",job="capi",instance="b"}
    values: 0+60x60
  - series: controller_runtime_reconcile_errors_total{controller="terraform",job="tofu-controller",instance="c"}
    values: 0+60x60
  - series: captf_build_info{job="captf",instance="a"}
    values: 1x60
  alert_rule_test:
  - alertname: CAPTFReconcileErrors
    eval_time: 5m
  - alertname: CAPTFReconcileErrors
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, controller: terraformmachine}
      exp_annotations:
        summary: A controller keeps failing
        description: The controller terraformmachine fails 0.20 reconciles per second.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfreconcileerrors
        dashboard_path: /d/captf?viewPanel=6
    - exp_labels: {severity: warning, controller: reference-copy}
      exp_annotations:
        summary: A controller keeps failing
        description: The controller reference-copy fails 0.02 reconciles per second.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfreconcileerrors
        dashboard_path: /d/captf?viewPanel=6
- name: Jobs take an hour, and wait eight minutes for their pods
  interval: 1m
  input_series:
  - series: captf_job_duration_seconds_bucket{kind="TerraformCluster",op="apply",result="succeeded",le="1826"}
    values: 0x200
  - series: captf_job_duration_seconds_bucket{kind="TerraformCluster",op="apply",result="succeeded",le="3626"}
    values: 0+1x200
  - series: captf_job_duration_seconds_bucket{kind="TerraformCluster",op="apply",result="succeeded",le="+Inf"}
    values: 0+1x200
  - series: captf_job_duration_seconds_bucket{kind="TerraformMachine",op="apply",result="interrupted",le="3626"}
    values: 0+1x200
  - series: captf_job_duration_seconds_bucket{kind="TerraformMachine",op="apply",result="interrupted",le="+Inf"}
    values: 0+1x200
  - series: captf_job_queue_seconds_bucket{kind="TerraformCluster",op="apply",le="300"}
    values: 0x200
  - series: captf_job_queue_seconds_bucket{kind="TerraformCluster",op="apply",le="600"}
    values: 0+1x200
  - series: captf_job_queue_seconds_bucket{kind="TerraformCluster",op="apply",le="+Inf"}
    values: 0+1x200
  alert_rule_test:
  - alertname: CAPTFJobSlow
    eval_time: 20m
  - alertname: CAPTFJobSlow
    eval_time: 90m
    exp_alerts:
    - exp_labels: {severity: info, kind: TerraformCluster, op: apply}
      exp_annotations:
        summary: Terraform Jobs are slow
        description: One in ten apply Jobs of TerraformCluster objects takes 57m 26s or longer.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfjobslow
        dashboard_path: /d/captf?viewPanel=7
  - alertname: CAPTFJobQueueSlow
    eval_time: 5m
  - alertname: CAPTFJobQueueSlow
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, op: apply}
      exp_annotations:
        summary: Pods of Terraform Jobs are slow to start
        description: One in ten apply Jobs of TerraformCluster objects waits 9m 30s or longer for its pod to start.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfjobqueueslow
        dashboard_path: /d/captf?viewPanel=8
- name: a state and inputs that grow
  interval: 1m
  input_series:
  - series: captf_state_bytes{kind="TerraformCluster",namespace="team-a",name="demo"}
    values: 921600x9 943718x60
  - series: captf_inputs_bytes{kind="TerraformCluster",namespace="team-a",name="demo"}
    values: 900000x9 950000x60
  alert_rule_test:
  - alertname: CAPTFStateNearSecretLimit
    eval_time: 20m
  - alertname: CAPTFStateNearSecretLimit
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: demo}
      exp_annotations:
        summary: A Terraform state is close to the size limit of a Secret
        description: The compressed state of TerraformCluster team-a/demo has 921.6kiB.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfstatenearsecretlimit
        dashboard_path: /d/captf?viewPanel=9
  - alertname: CAPTFInputsNearLimit
    eval_time: 20m
  - alertname: CAPTFInputsNearLimit
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: demo}
      exp_annotations:
        summary: The inputs of a module are close to their size limit
        description: The rendered inputs of TerraformCluster team-a/demo have 950k bytes. No Job can start if they exceed 1000000 bytes.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfinputsnearlimit
        dashboard_path: /d/captf?viewPanel=10
- name: drift checks stop succeeding; a destroy has no schedule
  interval: 1m
  input_series:
  - series: captf_last_success_timestamp_seconds{kind="TerraformCluster",namespace="team-a",name="demo",op="drift"}
    values: 0x600
  - series: captf_last_success_timestamp_seconds{kind="TerraformCluster",namespace="team-a",name="demo",op="apply"}
    values: 0x600
  alert_rule_test:
  - alertname: CAPTFNoRecentSuccess
    eval_time: 380m
  - alertname: CAPTFNoRecentSuccess
    eval_time: 400m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: demo, op: drift}
      exp_annotations:
        summary: A scheduled drift check or refresh has not succeeded for hours
        description: The last successful drift of TerraformCluster team-a/demo was 6h 40m 0s ago.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfnorecentsuccess
        dashboard_path: /d/captf?viewPanel=11
- name: the manager runs, loses its Lease, regains it, and stops
  interval: 1m
  input_series:
  - series: captf_build_info{pod="a"}
    values: 1x60 stale
  - series: leader_election_master_status{name="controller-leader-election-captf",pod="a"}
    values: 1x19 0x19 1x20 stale
  - series: leader_election_master_status{name="controller-leader-election-capi",pod="other"}
    values: 1x90
  alert_rule_test:
  - alertname: CAPTFManagerDown
    eval_time: 25m
  - alertname: CAPTFManagerDown
    eval_time: 35m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations:
        summary: No CAPTF manager is reconciling
        description: No manager is running or holds the leader Lease. No machine is created, replaced or destroyed.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfmanagerdown
        dashboard_path: /d/captf?viewPanel=12
  - alertname: CAPTFManagerDown
    eval_time: 55m
  - alertname: CAPTFManagerDown
    eval_time: 75m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations:
        summary: No CAPTF manager is reconciling
        description: No manager is running or holds the leader Lease. No machine is created, replaced or destroyed.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfmanagerdown
        dashboard_path: /d/captf?viewPanel=12
- name: a held deletion, during which the leader changes
  interval: 1m
  input_series:
  - series: captf_deletion_waiting{kind="TerraformMachine",namespace="team-a",name="m1",pod="a"}
    values: 1x30 stale
  - series: captf_deletion_waiting{kind="TerraformMachine",namespace="team-a",name="m1",pod="b"}
    values: _x30 1x60
  alert_rule_test:
  - alertname: CAPTFDeletionWaiting
    eval_time: 55m
  - alertname: CAPTFDeletionWaiting
    eval_time: 65m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1}
      exp_annotations:
        summary: A deletion waits without a Job
        description: TerraformMachine team-a/m1 has been terminating for an hour without a Job. Its infrastructure may incur costs. Run captf why on it.
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfdeletionwaiting
        dashboard_path: /d/captf?viewPanel=13
- name: a plan waits for approval for two hours
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformCluster",namespace="team-a",name="prod",reason="PlanAwaitingApproval",pod="a"}
    values: 1x120 stale
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: prod, reason: PlanAwaitingApproval}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformCluster team-a/prod needs you to act (PlanAwaitingApproval). Run: captf why terraformcluster prod -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 120m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformCluster, namespace: team-a, name: prod, reason: PlanAwaitingApproval}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformCluster team-a/prod needs you to act (PlanAwaitingApproval). Run: captf why terraformcluster prod -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 126m
- name: the pod of a Job is on a dead Node
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="JobPodStranded",job_node="worker-1",pod="a"}
    values: 1x20
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: JobPodStranded, job_node: worker-1}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (JobPodStranded). The pod of its Job is on Node worker-1. Once that Node is certainly powered off, declare it out of service (kubectl taint node worker-1 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute). Remove that taint when the Node returns. Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
- name: a state is lost for two hours
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="StateLost",pod="a"}
    values: 1x120 stale
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: StateLost}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (StateLost). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 120m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: StateLost}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (StateLost). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 126m
- name: a VM has vanished, and its machine is replaced after two hours
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="InstanceTerminated",pod="a"}
    values: 1x120 stale
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: InstanceTerminated}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (InstanceTerminated). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 120m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: InstanceTerminated}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (InstanceTerminated). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 126m
- name: a deletion is held for two hours
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="LeftBehind",pod="a"}
    values: 1x120 stale
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: LeftBehind}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (LeftBehind). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 120m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: LeftBehind}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (LeftBehind). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 126m
- name: a restart of the manager does not end the alert, and a cause of nine minutes starts none
  interval: 1m
  input_series:
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="StateLost",pod="a"}
    values: 1x30 stale
  - series: captf_needs_attention{kind="TerraformMachine",namespace="team-a",name="m1",reason="StateLost",pod="b"}
    values: _x33 1x30
  - series: captf_needs_attention{kind="TerraformCluster",namespace="team-a",name="prod",reason="PlanAwaitingApproval",pod="a"}
    values: 1x8 stale
  alert_rule_test:
  - alertname: CAPTFNeedsAttention
    eval_time: 9m
  - alertname: CAPTFNeedsAttention
    eval_time: 10m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: StateLost}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (StateLost). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 32m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: StateLost}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (StateLost). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
  - alertname: CAPTFNeedsAttention
    eval_time: 36m
    exp_alerts:
    - exp_labels: {severity: warning, kind: TerraformMachine, namespace: team-a, name: m1, reason: StateLost}
      exp_annotations:
        summary: An object needs a person
        description: 'TerraformMachine team-a/m1 needs you to act (StateLost). Run: captf why terraformmachine m1 -n team-a'
        runbook_url: https://captf.invalid/docs/reference/alerts.md#captfneedsattention
        dashboard_path: /d/captf?viewPanel=14
