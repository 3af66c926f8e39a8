"""The control plane: the port for operators, and for calls between nodes that may be slow."""

from restate_node.runtime.real.control_plane.server import ControlPlane, ControlPlaneOptions

__all__ = ["ControlPlane", "ControlPlaneOptions"]
