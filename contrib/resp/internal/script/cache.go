package script

import (
	"container/list"
	"sync"
)

// maxCacheBytes bounds the memory of a Cache. That is enough for a thousand usual scripts.
const maxCacheBytes = 32 << 20

// A Cache has the scripts that were used last. Its zero value is empty.
type Cache struct {
	compiling sync.Mutex // so that new scripts take one processor at most

	mu struct {
		sync.Mutex
		bySHA map[string]*list.Element
		lru   list.List // of *Script, the latest first
		bytes int
	}
}

// Load compiles a script, unless it has that already. Its error is an Error.
func (c *Cache) Load(source []byte) (*Script, error) {
	if s := c.Find(shaOf(source)); s != nil {
		return s, nil
	}
	c.compiling.Lock()
	s, err := compile(source)
	c.compiling.Unlock()
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.bySHA == nil {
		c.mu.bySHA = map[string]*list.Element{}
	}
	if c.mu.bySHA[s.SHA] == nil {
		c.mu.bySHA[s.SHA] = c.mu.lru.PushFront(s)
		c.mu.bytes += s.memoryBytes
	}
	for c.mu.bytes > maxCacheBytes {
		oldest := c.mu.lru.Remove(c.mu.lru.Back()).(*Script)
		delete(c.mu.bySHA, oldest.SHA)
		c.mu.bytes -= oldest.memoryBytes
	}
	return s, nil
}

// Find gives the script with a SHA, or nil.
func (c *Cache) Find(sha string) *Script {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.mu.bySHA[sha]
	if e == nil {
		return nil
	}
	c.mu.lru.MoveToFront(e)
	return e.Value.(*Script)
}

// Flush forgets all scripts.
func (c *Cache) Flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.bySHA = nil
	c.mu.bytes = 0
	c.mu.lru.Init()
}
