# patronictl generates its own completion, so it is always current.
eval "$(patronictl completion bash)"
