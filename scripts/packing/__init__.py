"""The formats of container images, for scripts/images and scripts/release."""
