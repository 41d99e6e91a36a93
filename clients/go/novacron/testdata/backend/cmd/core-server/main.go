// This program stands in for NovaCron's server. The guide adds publishVMs.
package main

import "example.com/dwcp/novacron/testdata/backend/core/vm"

func main() {
	publishVMs(&vm.VMManager{})
	select {}
}
