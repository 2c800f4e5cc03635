"""The formats of container images, wheels and npm packages."""
