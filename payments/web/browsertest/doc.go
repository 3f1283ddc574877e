// Package browsertest tests the web pages in headless Chromium. It is a separate module to keep
// the root module free of dependencies.
package browsertest
