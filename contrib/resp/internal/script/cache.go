package script

import (
	"container/list"
	"sync"
)

// maxCacheBytes limits the memory of a Cache. It is enough for a thousand typical scripts.
const maxCacheBytes = 32 << 20

// A Cache holds the most recently used scripts. The zero value is an empty cache.
type Cache struct {
	// compiling serializes compilation, so that new scripts use at most one CPU.
	compiling sync.Mutex

	mu struct {
		sync.Mutex
		bySHA map[string]*list.Element
		// lru holds *Script values, most recently used first.
		lru   list.List
		bytes int
	}
}

// Load returns the cached script for source, compiling it if necessary. Any error has type Error.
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

// Find returns the script with the given SHA-1, or nil if it is not cached.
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

// Flush removes all scripts from the cache.
func (c *Cache) Flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.bySHA = nil
	c.mu.bytes = 0
	c.mu.lru.Init()
}
