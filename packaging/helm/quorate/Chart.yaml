apiVersion: v2
name: quorate
description: A replicated key-value store without a leader
type: application
version: 0.1.4
kubeVersion: ">=1.28.0-0"
