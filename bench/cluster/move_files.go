package main

import (
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

const tableSuffix = ".table"

// cloneDir copies a directory. Tables never change, so they are linked.
func cloneDir(from, to string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, e fs.DirEntry, err error) error {
		src, dst := filepath.Join(from, name), filepath.Join(to, name)
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(dst, 0o700)
		case filepath.Ext(name) == tableSuffix:
			return os.Link(src, dst)
		}
		f, err := os.Create(dst)
		if err != nil {
			return err
		}
		return errors.Join(send(f, src), f.Sync(), f.Close())
	})
}

func send(to io.Writer, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(to, f)
	return err
}

// tablesIn gives the tables below a directory, and their sizes.
func tablesIn(dir string) (names []string, sizes []int64, err error) {
	err = filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil && filepath.Ext(name) == tableSuffix {
			names, sizes = append(names, name), append(sizes, info.Size())
		}
		return err
	})
	return names, sizes, err
}

// copyTables sends the tables below one directory over one loopback connection into another, and
// syncs them at the end. On Linux the bytes stay in the kernel, by sendfile and splice.
func copyTables(from, to string) (bytes int64, took time.Duration, err error) {
	names, sizes, err := tablesIn(from)
	if err != nil {
		return 0, 0, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return 0, 0, err
	}
	defer l.Close()
	began := time.Now()
	out, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return 0, 0, err
	}
	go func() {
		defer out.Close() // after an error the receiver misses bytes
		for _, name := range names {
			if send(out, name) != nil {
				return
			}
		}
	}()
	in, err := l.Accept()
	if err != nil {
		return 0, 0, err
	}
	defer in.Close()
	var files []*os.File
	for i, size := range sizes {
		f, err := os.Create(filepath.Join(to, strconv.Itoa(i)))
		if err != nil {
			return 0, 0, err
		}
		defer f.Close()
		if _, err := io.CopyN(f, in, size); err != nil {
			return 0, 0, err
		}
		files, bytes = append(files, f), bytes+size
	}
	for _, f := range files {
		err = errors.Join(err, f.Sync())
	}
	return bytes, time.Since(began), err
}
