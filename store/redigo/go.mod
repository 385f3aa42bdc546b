module github.com/holdfast-go/holdfast/store/redigo

go 1.26.0

require (
	github.com/gomodule/redigo v1.9.3
	github.com/holdfast-go/holdfast v0.0.0-20261226125145-aeb21f920387
	github.com/stretchr/testify v1.12.1
)
