module github.com/holdfast-go/holdfast/store/rueidis

go 1.26.0

require (
	github.com/redis/rueidis v1.0.80
	github.com/holdfast-go/holdfast v0.0.0-20261226125145-aeb21f920387
	github.com/stretchr/testify v1.12.1
)
