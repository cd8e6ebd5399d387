"""The edits that the manual asks for, in the manifest and in kubeadm's configuration."""

import re
import textwrap
from collections.abc import Callable

from harness.checks import require

from .cluster import Cluster

EDIT_CONFIGURATION = "kubectl --namespace kube-system edit configmap kubeadm-config"


def set_entry(document: str, entry: str) -> str:
    """Replaces the only YAML entry that has the key of `entry`, with everything under it."""
    key = entry.partition(":")[0]
    pattern = rf"^( *){key}:.*\n(?:\1[ -].*\n)*"
    edited, count = re.subn(pattern, lambda old: textwrap.indent(entry + "\n", old[1]), document, flags=re.MULTILINE)

    require(count == 1, f"{count} entries are named {key}:\n{document}")
    return edited


def add_entry(document: str, entry: str, beside: str) -> str:
    """Inserts a YAML entry before the only one with the key `beside`."""
    pattern = rf"^( *){beside}:"
    edited, count = re.subn(
        pattern, lambda old: textwrap.indent(entry + "\n", old[1]) + old[0], document, flags=re.MULTILINE
    )

    require(count == 1, f"{count} entries are named {beside}:\n{document}")
    return edited


def remove_entry(document: str, key: str) -> str:
    return re.sub(rf"^( *){key}:.*\n(?:\1[ -].*\n)*", "", document, flags=re.MULTILINE)


def edit_configuration(cluster: Cluster, edit: Callable[[str], str]) -> None:
    node = cluster.nodes[0]
    command = cluster.page.inline("Update kubeadm's configuration", EDIT_CONFIGURATION)

    node.write("edited.yaml", edit(node.query(command.replace(" edit ", " get ") + " --output yaml")))
    node.run(command, settings="export KUBE_EDITOR='cp edited.yaml'")
