package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
)

// A handlerLoad is the store of the process that sends the requests of the "handlers" suite. It has a connection for
// each caller, and the embedded store is the first of them.
type handlerLoad struct {
	store
	conns []*handlerConn
}

// dialHandlers spreads the callers' connections evenly over the HTTP servers.
func dialHandlers(c nodeConfig) (*handlerLoad, error) {
	sums := &counterSums{highest: map[string]int64{}}
	conns := make([]*handlerConn, c.Callers)
	for i := range conns {
		conn, err := net.Dial("tcp", c.Handlers[i%len(c.Handlers)])
		if err != nil {
			return nil, err
		}
		conns[i] = &handlerConn{conn: conn, responses: bufio.NewReader(conn), sums: sums}
	}
	return &handlerLoad{conns[0], conns}, nil
}

// A handlerConn sends one HTTP/1.1 request at a time. It bypasses http.Client, whose goroutines would take much of the
// CPU time that the load shares with the servers. The handlers choose the level and enforce the deadline.
type handlerConn struct {
	conn      net.Conn
	responses *bufio.Reader
	request   []byte
	sums      *counterSums
}

func (c *handlerConn) get(_ context.Context, key string, _ level) ([]byte, error) {
	return c.call("GET /values/", key, nil)
}

func (c *handlerConn) put(_ context.Context, key string, value []byte, _ level) error {
	_, err := c.call("PUT /values/", key, value)
	return err
}

// incrementCounter also checks that the sum exceeds every sum that any caller had received before the call.
func (c *handlerConn) incrementCounter(_ context.Context, key string) (int64, error) {
	before := c.sums.raise(key, 0)
	body, err := c.call("POST /counters/", key, nil)
	if err != nil {
		return 0, err
	}
	sum, err := strconv.ParseInt(string(body), 10, 64)
	if err != nil || sum <= before {
		return 0, fmt.Errorf("%w of %s: %.40q after %d", errWrongValue, key, body, before)
	}
	c.sums.raise(key, sum)
	return sum, nil
}

// call sends a request whose first line begins with route and key, and returns the body of the response.
func (c *handlerConn) call(route, key string, body []byte) ([]byte, error) {
	c.request = fmt.Appendf(c.request[:0], "%s%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", route, key, len(body), body)
	if _, err := c.conn.Write(c.request); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.responses, nil)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", response.Status, content)
	}
	return content, err
}

// counterSums holds the highest sum that has been received for each counter.
type counterSums struct {
	mu      sync.Mutex
	highest map[string]int64
}

// raise records a sum of the counter, and returns its highest one.
func (s *counterSums) raise(key string, sum int64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum = max(sum, s.highest[key])
	s.highest[key] = sum
	return sum
}
