// Package browser tests the web pages in headless Chromium.
package browser
