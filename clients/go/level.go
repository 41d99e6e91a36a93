package dwcp

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
)

const unannouncedLevel = 2 // of release 0.8.0, which sends no header

// requireLevel refuses a call before it is sent, because an older node might ignore a part of it.
// Any node tells the lowest release level of its region, so this holds behind a load balancer.
func (c *Client) requireLevel(ctx context.Context, level int) error {
	response, err := c.do(ctx, request{path: "/ready"})
	if err != nil {
		return err
	}
	defer response.Body.Close()
	found, _ := strconv.Atoi(response.Header.Get("Dwcp-Level"))
	if found = max(found, unannouncedLevel); found >= level {
		return nil
	}
	message := fmt.Sprintf("this call needs release level %d, but the region has %d: upgrade its nodes", level, found)
	return &Error{Status: http.StatusConflict, Reason: "UpgradeAwaited", Message: message}
}
