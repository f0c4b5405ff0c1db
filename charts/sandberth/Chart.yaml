apiVersion: v2
name: sandberth
description: Spreads short-lived sandboxes over nodes by real load, also between two load reports.
type: application
version: 0.19.0
appVersion: 0.19.0
kubeVersion: ">=1.33.0-0"
keywords: [sandbox, scheduling, operator]
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "true"
