# No overrides: the result of a plain `helm install`.
{}
