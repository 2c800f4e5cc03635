"""These checks make gRPC calls of their own."""

from harness import needs

needs.grpc()
