// Package vm has the names that the guide uses of NovaCron's. Its manager always holds one VM.
package vm

type VMInfo struct {
	Name  string `json:"name"`
	State string `json:"state"`
}

type VM struct{}

func (*VM) GetInfo() VMInfo { return VMInfo{Name: "web", State: "running"} }
func (*VM) NodeID() string  { return "host-3" }

type VMManager struct{}

func (*VMManager) ListVMs() map[string]*VM { return map[string]*VM{"vm-17": {}} }
