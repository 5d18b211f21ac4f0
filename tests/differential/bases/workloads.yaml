{apiVersion: v1, kind: PodTemplate, metadata: {name: a},
 template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}}
---
{apiVersion: v1, kind: ReplicationController, metadata: {name: a}, spec: {replicas: 2, minReadySeconds: 5, selector: {app: a},
  template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}},
 status: {replicas: 3, fullyLabeledReplicas: 2, readyReplicas: 2, availableReplicas: 2, observedGeneration: 1,
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: a}, spec: {replicas: 2, minReadySeconds: 5,
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}},
 status: {replicas: 3, fullyLabeledReplicas: 2, readyReplicas: 2, availableReplicas: 2, observedGeneration: 1,
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {replicas: 2, minReadySeconds: 5, revisionHistoryLimit: 3,
  progressDeadlineSeconds: 100, strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 30%}},
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}},
 status: {replicas: 3, updatedReplicas: 2, readyReplicas: 2, availableReplicas: 2, unavailableReplicas: 1, observedGeneration: 1, collisionCount: 2,
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: a}, spec: {replicas: 2, serviceName: a, minReadySeconds: 5, revisionHistoryLimit: 3,
  podManagementPolicy: Parallel, ordinals: {start: 2}, updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 2}},
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain},
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 1Gi}}}}],
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}},
 status: {replicas: 3, currentReplicas: 2, updatedReplicas: 2, readyReplicas: 2, availableReplicas: 2, observedGeneration: 1, collisionCount: 2,
  currentRevision: a-1, updateRevision: a-2,
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: a}, spec: {minReadySeconds: 5, revisionHistoryLimit: 3,
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 2}},
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  template: {metadata: {labels: {app: a}, annotations: {a: b}}, spec: {schedulerName: none, containers: [{name: c, image: "web:1"}]}}},
 status: {currentNumberScheduled: 2, numberMisscheduled: 2, desiredNumberScheduled: 2, numberReady: 2, numberAvailable: 2, observedGeneration: 1,
  collisionCount: 2, conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: a}, revision: 2, data: {spec: {a: b}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: indexed}, spec: {completionMode: Indexed, completions: 4, parallelism: 2, backoffLimit: 9,
  backoffLimitPerIndex: 2, maxFailedIndexes: 2, activeDeadlineSeconds: 600, ttlSecondsAfterFinished: 600, podReplacementPolicy: Failed,
  managedBy: example.com/a, successPolicy: {rules: [{succeededIndexes: "0-2", succeededCount: 2}]},
  podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {containerName: c, operator: In, values: [2, 3]}},
    {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]},
  template: {metadata: {labels: {app: a}}, spec: {schedulerName: none, restartPolicy: Never, containers: [{name: c, image: "web:1"}]}}},
 status: {active: 2, ready: 2, succeeded: 1, failed: 1, terminating: 0, completedIndexes: "0", failedIndexes: "1", startTime: "2001-01-01T00:00:00Z",
  uncountedTerminatedPods: {succeeded: [u1], failed: [u2]},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: manual}, spec: {suspend: true, manualSelector: true, managedBy: example.com/a,
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  template: {metadata: {labels: {app: a}}, spec: {schedulerName: none, restartPolicy: Never, containers: [{name: c, image: "web:1"}]}}}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: a}, spec: {schedule: "5 4 1 1 *", timeZone: Europe/Berlin, suspend: true,
  concurrencyPolicy: Forbid, startingDeadlineSeconds: 60, successfulJobsHistoryLimit: 2, failedJobsHistoryLimit: 2,
  jobTemplate: {metadata: {labels: {a: b}}, spec: {completions: 2,
   template: {metadata: {labels: {app: a}}, spec: {schedulerName: none, restartPolicy: Never, containers: [{name: c, image: "web:1"}]}}}}},
 status: {lastScheduleTime: "2001-01-01T00:00:00Z", lastSuccessfulTime: "2001-01-01T00:00:00Z", active: [{kind: Job, name: a}]}}
