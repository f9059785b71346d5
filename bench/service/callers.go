package main

import (
	"bufio"
	"encoding/json/v2"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"
)

const (
	// timeout counts from when a request was due. A caller that gives up closes its connection, and does not retry.
	timeout = time.Second
	// maxConnections stays below a limit of 20,000 open files.
	maxConnections    = 18000
	closedLoopCallers = 128
)

// A tally counts requests. Failed ones timed out, or got an error other than ErrOverloaded, such as HAProxy's. Unsent ones
// were overdue before the callers got to them, or found no connection.
type tally struct {
	Served, Refused, Failed, Unsent int
	// PeakPerNode is the most requests that were under way at once.
	PeakPerNode int
}

// callers sends puts to one node. It uses bare connections, since an http.Client needs about as much CPU as the server.
type callers struct {
	addr string

	mu       sync.Mutex
	idle     []*connection
	underWay int
	tally    tally
}

type connection struct {
	net.Conn
	reader *bufio.Reader
}

func runCallers(addr, rateText string, d time.Duration) error {
	rate, err := strconv.ParseFloat(rateText, 64)
	if err != nil {
		return err
	}
	c := &callers{addr: addr}
	var requests sync.WaitGroup
	began := time.Now()
	if rate == 0 {
		for range closedLoopCallers {
			requests.Go(func() {
				for time.Since(began) < d {
					c.put(time.Now().Add(timeout))
				}
			})
		}
	}
	for i := range int(rate * d.Seconds()) {
		due := began.Add(time.Duration(float64(i) / rate * float64(time.Second)))
		time.Sleep(time.Until(due))
		requests.Go(func() { c.put(due.Add(timeout)) })
	}
	requests.Wait()
	return json.MarshalWrite(os.Stdout, c.tally)
}

func (c *callers) put(deadline time.Time) {
	conn, ok := c.begin(deadline)
	if !ok {
		return
	}
	status := conn.put(c.addr, deadline)
	if status == 0 && conn.Conn != nil {
		conn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.underWay--
	if status != 0 {
		c.idle = append(c.idle, conn)
	}
	switch status {
	case http.StatusOK:
		c.tally.Served++
	case http.StatusTooManyRequests:
		c.tally.Refused++
	default:
		c.tally.Failed++
	}
}

// begin returns the connection for a request, or false if the request cannot be sent.
func (c *callers) begin(deadline time.Time) (*connection, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.underWay == maxConnections || time.Now().After(deadline) {
		c.tally.Unsent++
		return nil, false
	}
	c.underWay++
	c.tally.PeakPerNode = max(c.tally.PeakPerNode, c.underWay)
	last := len(c.idle) - 1
	if last < 0 {
		return new(connection), true
	}
	conn := c.idle[last]
	c.idle = c.idle[:last]
	return conn, true
}

// put stores 100 bytes under a random key, and returns the status of the response, or 0 if there is none.
func (c *connection) put(addr string, deadline time.Time) int {
	if c.Conn == nil {
		conn, err := (&net.Dialer{Deadline: deadline}).Dial("tcp", addr)
		if err != nil {
			return 0
		}
		// Close with a reset, so that closed connections do not use up the machine's ports.
		_ = conn.(*net.TCPConn).SetLinger(0)
		c.Conn = conn
		c.reader = bufio.NewReaderSize(conn, 256)
	}
	_ = c.SetDeadline(deadline) // If this fails, so does the write.
	_, err := fmt.Fprintf(c, "PUT /%d HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n%0100d", rand.N(1_000_000), rand.Int64())
	if err != nil {
		return 0
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return 0
	}
	response.Body.Close()
	if response.Close {
		// The next request dials again.
		c.Close()
		c.Conn = nil
	}
	return response.StatusCode
}
