parallelism.default: 1
