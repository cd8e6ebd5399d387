apiVersion: v2
name: retcd-operator
description: An operator that creates, heals, scales, upgrades and restores etcd clusters
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.29.0-0"
annotations:
  # The member image.
  retcd.io/members: 3.7.1
