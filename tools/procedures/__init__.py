"""The parts of tools/check-manual."""
