//go:build !unix

package main

import (
	"context"
	"errors"

	"example.com/dwcp"
)

func startSupervisor(context.Context, *dwcp.Client, string, hostOptions) (hostID, error) {
	return "", errors.New("-folder: guests need a Unix host")
}
