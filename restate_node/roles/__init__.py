"""What a node does. Roles do not import each other: they exchange messages through the fabric."""
