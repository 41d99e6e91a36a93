package dwcp

import (
	"context"
	"errors"
	"fmt"
)

// Health is what one node reports of itself and its links.
type Health struct {
	Region, Node, Version string
	IsReady               bool `json:"is_ready"`
	Modules               map[string]ModuleHealth
	Problems              []Problem
}

// Problem is one thing that is wrong at a node. Its Severity is warning, unknown, degraded or failed.
type Problem struct{ Module, Kind, Severity, Cause, Remedy string }

// ModuleHealth has a Health of ok, off, degraded or failed, and a Cause for the last two.
type ModuleHealth struct{ Health, Cause string }

// IsHealthy reports whether the node is ready, every module is ok or off, and all problems are warnings.
func (h Health) IsHealthy() bool {
	for _, problem := range h.Problems {
		if problem.Severity != "warning" {
			return false
		}
	}
	for _, module := range h.Modules {
		if module.Health != "ok" && module.Health != "off" {
			return false
		}
	}
	return h.IsReady && len(h.Modules) > 0
}

// Health returns the health of the node that answers. To check each node, give each a Client.
func (c *Client) Health(ctx context.Context) (Health, error) {
	return call[Health](ctx, c, "/status", nil)
}

// Link leads from a node to a node of a peer.
type Link struct {
	Peer, State string
	Control     struct{ State LinkEncoding } // of changes to entities
}

// LinkEncoding is the compression that a link has chosen, and why.
type LinkEncoding struct {
	Encoding, Reason string
	Level            int
	IsAdaptive       bool `json:"is_adaptive"` // it follows the link's load
}

// Links returns the outgoing links of the node that answers.
func (c *Client) Links(ctx context.Context) ([]Link, error) {
	status, err := call[struct {
		Links []Link `json:"links_out"`
	}](ctx, c, "/status", nil)
	return status.Links, err
}

// LinkShape is how much one node may send to a peer.
type LinkShape struct {
	Peer          string         `json:"peer,omitempty"`
	MbitPerSecond *float64       `json:"pacing_mbit_s,omitempty"` // 0 means no limit
	Shares        map[string]int `json:"shares,omitempty"`        // weights of the traffic classes
}

// LinkShapes returns the shapes of the node that answers.
func (c *Client) LinkShapes(ctx context.Context) ([]LinkShape, error) {
	answer, err := call[struct{ Shapes []LinkShape }](ctx, c, "/links/shape", nil)
	return answer.Shapes, err
}

// ShapeLink changes a shape at every node in [Client.URL], until that node restarts. An empty Peer
// means all peers, and what is nil stays as it is. The error names the nodes that failed.
func (c *Client) ShapeLink(ctx context.Context, shape LinkShape) error {
	var failures []error
	node := *c
	for _, node.URL = range c.urls() {
		if _, err := call[object](ctx, &node, "/links/shape", shape); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", node.URL, err))
		}
	}
	return errors.Join(failures...)
}
