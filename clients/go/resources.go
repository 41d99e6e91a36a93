package dwcp

import (
	"context"
	"crypto/rand"
	"net/url"
	"time"
)

// Grant is the outcome of [Client.Grant].
type Grant struct {
	GrantedBy string `json:"granted_by"`
	ExpiresMs int64  `json:"expires_ms"` // Unix time; 0 if another region granted first
}

// Account says what a region has lent of one kind.
type Account struct{ Offered, Granted, Free int64 }

// Offer sets how much of a kind this region lends in total.
func (c *Client) Offer(ctx context.Context, kind string, amount int64) error {
	return c.announce(ctx, "offer", kind, amount, func(region string) string { return "offers/" + region + "/" + kind })
}

// Request asks all regions for an amount, and returns the request's id.
func (c *Client) Request(ctx context.Context, kind string, amount int64) (string, error) {
	id := rand.Text()
	return id, c.announce(ctx, "request", kind, amount, func(string) string { return "requests/" + id })
}

// announce writes an offer or request, and waits until a grant would see it.
func (c *Client) announce(ctx context.Context, entityType, kind string, amount int64, id func(region string) string) error {
	federation, err := c.Federation(ctx)
	if err != nil {
		return err
	}
	document := object{"region": federation.Region, "kind": kind, "amount": amount}
	change := Change{Entity: id(federation.Region), Type: entityType, Document: document}
	token, err := c.Write(ctx, change, "")
	if err != nil {
		return err
	}
	_, err = c.Get(ctx, change.Entity, ReadOptions{Token: token})
	return err
}

// Grant covers a request from a region's offer for ttl, or renews that grant.
func (c *Client) Grant(ctx context.Context, id, region string, ttl time.Duration) (Grant, error) {
	return call[Grant](ctx, c, "/federation/grant", object{"id": id, "region": region, "ttl_s": ttl.Seconds()})
}

// Release ends a grant, and reports whether it still held.
func (c *Client) Release(ctx context.Context, id string) (bool, error) {
	answer, err := call[struct{ Released bool }](ctx, c, "/federation/release", object{"id": id})
	return answer.Released, err
}

// Account is exact in the lender's region, and as last replicated elsewhere.
func (c *Client) Account(ctx context.Context, region, kind string) (Account, error) {
	return call[Account](ctx, c, "/federation/accounts/"+url.PathEscape(region)+"/"+url.PathEscape(kind), nil)
}
