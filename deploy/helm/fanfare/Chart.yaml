apiVersion: v2
name: fanfare
description: A self-hosted event broker that delivers to webhooks and Amazon Kinesis, with no external dependencies.
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.30.0-0"
