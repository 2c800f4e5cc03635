"""The kit that checks a library in any language."""
